//! Runs the chat in pseudo-terminals, and reads their screens.
#![cfg(target_os = "linux")]
#![allow(clippy::unwrap_used)]

mod emulator;
mod terminal;

use test_support::free_address;

use crate::terminal::Folder;

#[test]
fn combined_characters_are_complete_and_leave_nothing_behind() {
    const EMOJI: &str = "👍🏽 👨‍👩‍👧 🇩🇪";

    let folder = Folder::new();
    let ann = folder.run(&format!(
        "demo-chat lead --at {} --data a --name ann",
        free_address()
    ));
    ann.wait_for("★ leader");

    // The prompt takes 7 columns, and the text takes 14 in this terminal.
    ann.press(EMOJI);
    ann.wait_until(|screen| screen.text().contains(EMOJI) && screen.column == 21);

    ann.press("\rx\r");
    let screen = ann.wait_for("ann  x\n");
    assert!(screen.contains(&format!("ann  {EMOJI}\n")), "{screen}");
    assert_eq!(screen.matches(['🇩', '🇪']).count(), 2, "{screen}");

    ann.press(&format!("{}last\r", "x\r".repeat(30)));
    let screen = ann.wait_for("ann  last\n");
    assert!(!screen.contains(|c| c > '\u{ffff}'), "{screen}");
    ann.kill();
}
