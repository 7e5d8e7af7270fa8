//! Puts the generated code into `OUT_DIR`. In a checkout, Python generates it from `proto/` and from its own constants.
//! A copy of the crate, such as an sdist, has it in `generated/`, and needs nothing outside its folder.

use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::{env, fs, io};

const PACKED: &str = "generated";

fn main() -> io::Result<()> {
    let out = PathBuf::from(env::var_os("OUT_DIR").expect("cargo sets OUT_DIR"));
    if Path::new(PACKED).try_exists()? {
        copy_packed(&out)
    } else {
        generate(&out)
    }
}

fn copy_packed(out: &Path) -> io::Result<()> {
    println!("cargo::rerun-if-changed={PACKED}");
    for entry in fs::read_dir(PACKED)? {
        let entry = entry?;
        fs::write(out.join(entry.file_name()), fs::read(entry.path())?)?;
    }
    Ok(())
}

fn generate(out: &Path) -> io::Result<()> {
    let output = Command::new("python3")
        .args(["-m", "scripts.generate.native"])
        .arg(out)
        .current_dir("..")
        .stderr(Stdio::inherit())
        .output()
        .map_err(|error| io::Error::other(format!("a build in a checkout needs python3: {error}")))?;
    if !output.status.success() {
        return Err(io::Error::other("scripts/generate/native.py failed"));
    }
    // Relative paths, because a checkout and its copies share a target folder.
    println!("cargo::rerun-if-changed=src");
    for input in String::from_utf8_lossy(&output.stdout).lines() {
        println!("cargo::rerun-if-changed=../{input}");
    }
    Ok(())
}
