//! Range checks for options.

/// Check options, each with its name, value, minimum and maximum. Err: the name of the wrong option, and its limits.
pub fn check_ranges(options: &[(&str, u64, u64, u64)]) -> Result<(), String> {
    let wrong = options.iter().find(|(_, value, min, max)| !(min..=max).contains(&value));
    wrong.map_or(Ok(()), |(name, value, min, max)| {
        Err(format!("{name} is {value}: it must be from {min} to {max}"))
    })
}
