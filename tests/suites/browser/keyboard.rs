//! Encodes key presses as debugging protocol events.

use serde_json::{Value, json};

/// Non-printing keys: name, virtual key code, and the text that the browser needs to act on them.
const NAMED_KEYS: [(&str, u32, &str); 14] = [
    ("Enter", 13, "\r"),
    ("Tab", 9, ""),
    ("Escape", 27, ""),
    ("Backspace", 8, ""),
    ("Delete", 46, ""),
    ("Home", 36, ""),
    ("End", 35, ""),
    ("PageUp", 33, ""),
    ("PageDown", 34, ""),
    ("ArrowLeft", 37, ""),
    ("ArrowUp", 38, ""),
    ("ArrowRight", 39, ""),
    ("ArrowDown", 40, ""),
    ("F6", 117, ""),
];

const SHIFT: u32 = 8;

/// The bit masks of the modifier keys.
const MODIFIERS: [(&str, u32); 4] = [("Alt+", 1), ("Control+", 2), ("Meta+", 4), ("Shift+", SHIFT)];

/// Returns the down and up events for a key such as `Enter`, `a`, `Control+Enter` or `Shift+Tab`.
pub fn key_events(keys: &str) -> [Value; 2] {
    let (mut key, mut modifiers) = (keys, 0);
    while let Some((name, bit)) = MODIFIERS.iter().find(|(name, _)| key.starts_with(name)) {
        key = &key[name.len()..];
        modifiers |= bit;
    }
    let named = NAMED_KEYS.iter().find(|(name, ..)| *name == key);
    let (code, virtual_code, text) = named.map_or_else(
        || (code_of(key), virtual_code_of(key), key),
        |&(name, virtual_code, text)| (name.to_owned(), virtual_code, text),
    );
    let is_shortcut = !matches!(modifiers, 0 | SHIFT);
    let text = if is_shortcut { "" } else { text };
    let mut down = json!({
        "type": if text.is_empty() { "rawKeyDown" } else { "keyDown" },
        "key": key, "code": code, "windowsVirtualKeyCode": virtual_code, "modifiers": modifiers,
    });
    let mut up = down.clone();
    up["type"] = "keyUp".into();
    if !text.is_empty() {
        down["text"] = text.into();
    }
    [down, up]
}

/// Returns the physical key code for a character, or `""` if it depends on the keyboard layout.
fn code_of(character: &str) -> String {
    assert_eq!(character.chars().count(), 1, "unknown key {character}");
    match character.to_ascii_uppercase().as_str() {
        " " => "Space".to_owned(),
        digit if digit.as_bytes()[0].is_ascii_digit() => format!("Digit{digit}"),
        letter if letter.as_bytes()[0].is_ascii_uppercase() => format!("Key{letter}"),
        _ => String::new(),
    }
}

/// Returns the virtual key code for a character, or 0 if it depends on the keyboard layout.
fn virtual_code_of(character: &str) -> u32 {
    let upper = character.to_ascii_uppercase().bytes().next();
    upper.filter(|byte| byte.is_ascii_alphanumeric() || *byte == b' ').map_or(0, u32::from)
}
