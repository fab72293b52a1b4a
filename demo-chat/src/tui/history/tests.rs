//! Tests the order, the scrolling and the limits of the history.

use super::*;

fn history(texts: &[&str]) -> History {
    let mut history = History::default();
    for (at, text) in texts.iter().enumerate() {
        push(&mut history, at as u64 + 1, text);
    }
    history
}

fn push(history: &mut History, index: u64, text: &str) {
    history.push(
        index,
        Term(1),
        &Message {
            from: "ada".into(),
            text: text.into(),
        },
    );
}

fn shown(history: &History, columns: usize, height: usize) -> Vec<String> {
    history
        .visible(columns, height)
        .into_iter()
        .map(|row| row.text)
        .collect()
}

#[test]
fn the_end_is_followed_until_one_scrolls_up() {
    let mut history = history(&["a", "b b", "c", "d"]);
    assert_eq!(shown(&history, 1, 3), ["b", "c", "d"]);
    assert_eq!(shown(&history, 9, 9), ["a", "b b", "c", "d"]);
    assert_eq!(history.unseen(), None);

    history.scroll_up(1, 1, 3);
    assert_eq!(shown(&history, 1, 3), ["b", "b", "c"]);
    push(&mut history, 9, "e");
    assert_eq!(shown(&history, 1, 3), ["b", "b", "c"]);
    assert_eq!(history.unseen(), Some(1));
    history.scroll_up(99, 1, 3);
    assert_eq!(shown(&history, 1, 3), ["a", "b", "b"]);

    history.scroll_down(2, 1);
    assert_eq!(shown(&history, 1, 3), ["b", "c", "d"]);
    history.scroll_down(1, 1);
    assert_eq!(history.unseen(), None);
    push(&mut history, 10, "f");
    assert_eq!(shown(&history, 1, 2), ["e", "f"]);
}

#[test]
fn scrolling_by_one_row_shows_every_row() {
    let mut history = history(&["one two three", "x", "a b c d e", "y"]);
    let all = shown(&history, 3, 100);
    assert_eq!(all.len(), 4 + 1 + 3 + 1);

    for up in 0..20_usize {
        let bottom = all.len() - up.min(all.len() - 4);
        assert_eq!(shown(&history, 3, 4), all[bottom - 4..bottom], "{up} up");
        history.scroll_up(1, 3, 4);
    }

    for down in 0..20_usize {
        let top = down.min(all.len() - 4);
        assert_eq!(shown(&history, 3, 4), all[top..top + 4], "{down} down");
        history.scroll_down(1, 3);
    }
}

#[test]
fn a_short_history_does_not_scroll() {
    let mut history = history(&["a", "b"]);
    history.scroll_up(5, 9, 2);
    assert_eq!(history.unseen(), None);
    history.scroll_down(5, 9);
    assert_eq!(shown(&history, 9, 2), ["a", "b"]);

    let mut empty = History::default();
    empty.scroll_up(1, 1, 1);
    empty.scroll_down(1, 1);
    assert_eq!(shown(&empty, 1, 1), [""; 0]);
}

#[test]
fn another_width_keeps_the_screen_full() {
    let mut history = history(&["a a a a a a", "b", "c", "d"]);
    history.scroll_up(99, 1, 3);
    assert_eq!(shown(&history, 1, 3), ["a", "a", "a"]);
    assert_eq!(shown(&history, 20, 3), ["a a a a a a", "b", "c"]);
    assert_eq!(shown(&history, 20, 0), [""; 0]);
}

#[test]
fn memory_is_bounded() {
    let mut history = History::default();
    push(&mut history, 1, &"日".repeat(1 << 20));
    assert!(history.entries[0].text.ends_with("more bytes)"));
    assert!(history.entries[0].text.len() < TEXT_LEN_MAX + 100);
    push(&mut history, 2, &"\u{301}".repeat(1 << 16));
    assert!(history.entries[1].text.len() < TEXT_LEN_MAX + 100);

    history.scroll_up(50, 5, 10);
    for index in 3..MESSAGES_MAX as u64 + 100 {
        push(&mut history, index, "x");
    }
    assert_eq!(history.entries.len(), MESSAGES_MAX);
    assert_eq!(shown(&history, 5, 2), ["x", "x"]);
    assert!(history.unseen().unwrap() > 0);

    history.scroll_down(usize::MAX, 5);
    assert_eq!(history.unseen(), None);
    assert_eq!(history.last_index(), MESSAGES_MAX as u64 + 99);
}
