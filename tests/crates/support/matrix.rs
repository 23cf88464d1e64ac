//! Selects how much of a large test runs: a few rows by default, and all in `tests/scripts/long-runs`.

/// Returns whether `CALLBOARD_ALL_ROWS` is set.
pub fn is_complete() -> bool {
    std::env::var_os("CALLBOARD_ALL_ROWS").is_some_and(|value| !value.is_empty())
}

/// Returns `all` if `CALLBOARD_ALL_ROWS` is set, and otherwise `few`.
pub fn few_or_all<T>(few: T, all: T) -> T {
    if is_complete() { all } else { few }
}
