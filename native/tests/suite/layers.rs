//! The crate's modules follow the order that `lib.rs` documents, so they have no import cycles.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};

fn layers() -> BTreeMap<&'static str, usize> {
    let items = include_str!("../../src/lib.rs").lines().filter_map(|line| {
        let (number, text) = line.strip_prefix("//! ")?.split_once(". ")?;
        Some((number.parse::<usize>().ok()?, text.split_once(':')?.0))
    });
    items
        .flat_map(|(layer, names)| names.split(", ").map(move |name| (name.trim_matches('`'), layer)))
        .collect()
}

fn files_in(path: PathBuf) -> Vec<PathBuf> {
    if path.is_file() {
        return vec![path];
    }
    fs::read_dir(path).unwrap().flat_map(|entry| files_in(entry.unwrap().path())).collect()
}

/// The imports that the file at `path`, relative to `src`, must not have. A glob or group at the crate's root would
/// hide its modules, so it is reported as "".
fn violations<'a>(path: &str, source: &'a str) -> Vec<&'a str> {
    let path: Vec<_> = path.trim_end_matches(".rs").trim_end_matches("/mod").split('/').collect();
    let layers = layers();
    let own = layers.get(path[0]).unwrap_or_else(|| panic!("lib.rs does not list `{}`", path[0]));
    let (code, tests) = source.split_once("mod tests {").unwrap_or((source, ""));
    let up = "super::".repeat(path.len());
    [(source, "crate::"), (code, &up), (tests, &format!("super::{up}"))]
        .into_iter()
        .flat_map(|(text, root)| text.split(root).skip(1))
        .filter_map(|rest| rest.split(|letter: char| !letter.is_alphanumeric() && letter != '_').next())
        .filter(|name| *name != path[0] && layers.get(name).is_none_or(|layer| layer >= own))
        .collect()
}

#[test]
fn modules_import_only_from_lower_layers() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("src");
    for file in files_in(root.clone()) {
        let path = file.strip_prefix(&root).unwrap().to_str().unwrap();
        if path.ends_with(".rs") && path != "lib.rs" {
            assert_eq!(violations(path, &fs::read_to_string(&file).unwrap()), [""; 0], "{path}");
        }
    }
}

#[test]
fn raft_may_not_import_kv_or_the_fast_path() {
    let source =
        "use crate::os; use crate::kv::ids; use crate::{kv}; use super::log; use super::super::fast_path;";
    assert_eq!(violations("raft/host.rs", source), ["kv", "", "fast_path"]);
}

/// The other files of the fast path that one imports, outside its tests. `router/*` counts as `router`.
fn fast_path_imports(name: &str, source: &str, depth: usize) -> Vec<String> {
    let code = source.split_once("mod tests {").map_or(source, |(code, _)| code);
    let up = "super::".repeat(depth);
    [up.as_str(), "crate::fast_path::"]
        .into_iter()
        .flat_map(|root| code.split(root).skip(1))
        .filter_map(|rest| rest.split(|letter: char| !letter.is_alphanumeric() && letter != '_').next())
        .filter(|import| *import != name)
        .map(str::to_owned)
        .collect()
}

#[test]
fn fast_path_has_no_import_cycles() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("src/fast_path");
    let mut imports: BTreeMap<String, Vec<String>> = BTreeMap::new();
    for file in files_in(root.clone()) {
        let path = file.strip_prefix(&root).unwrap().to_str().unwrap();
        let steps: Vec<_> = path.trim_end_matches(".rs").split('/').collect();
        let source = fs::read_to_string(&file).unwrap();
        imports.entry(steps[0].to_owned()).or_default().extend(fast_path_imports(
            steps[0],
            &source,
            steps.len(),
        ));
    }
    assert!(imports["lanes"].contains(&"puts".to_owned()));
    loop {
        let is_leaf = |name: &&String| imports[*name].iter().all(|import| !imports.contains_key(import));
        let Some(leaf) = imports.keys().find(is_leaf).cloned() else { break };
        imports.remove(&leaf);
    }
    assert!(imports.is_empty(), "these are in a cycle, or import from one: {imports:?}");
}
