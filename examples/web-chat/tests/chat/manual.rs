//! The manual's program for actix-web.

#[test]
fn the_manual_shows_the_program_that_is_compiled() {
    let file = include_str!("../../examples/service.rs");
    let (_, program) = file.split_once("\n\n").unwrap();
    assert!(include_str!("../../../../docs/actors.md").contains(program));
}
