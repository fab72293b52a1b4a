//! What a program sees that has a logger of the crate `log`, and no subscriber of `tracing`.

use std::sync::Mutex;

use log::{Level, LevelFilter, Log, Metadata, Record};
use raft_actor::Propose;

use crate::support::process::in_own_process;
use crate::support::{Cluster, Requests};

struct Logger(Mutex<Vec<(Level, String)>>);

static LOGGER: Logger = Logger(Mutex::new(Vec::new()));

impl Log for Logger {
    fn enabled(&self, _: &Metadata<'_>) -> bool {
        true
    }

    fn log(&self, record: &Record<'_>) {
        let text = record.args().to_string();
        self.0.lock().unwrap().push((record.level(), text));
    }

    fn flush(&self) {}
}

#[test]
fn a_logger_receives_warnings_and_no_spans() {
    in_own_process(async {
        log::set_logger(&LOGGER).unwrap();
        log::set_max_level(LevelFilter::Info);

        let cluster = Cluster::new(2).start();
        cluster[1].do_send(Propose::new(vec![0; 2 << 20]));
        cluster[1].commit("one").await;
        cluster.shut_down().await;

        let lines = LOGGER.0.lock().unwrap().clone();
        let has_warning = lines
            .iter()
            .any(|(level, text)| *level == Level::Warn && text.contains("`do_send` has failed"));
        assert!(has_warning, "{lines:#?}");

        for (level, text) in lines {
            // The line of a span begins with its name and a semicolon.
            let first_word = text.split(' ').next().unwrap();
            assert!(!first_word.ends_with(';'), "{text}");
            assert_ne!(level, Level::Error, "{text}");
        }
    });
}

/// The test above cannot show this, because other crates of the workspace also turn the feature on.
#[test]
fn the_library_turns_on_the_feature_log() {
    let manifest = include_str!("../../Cargo.toml");
    let dependency = manifest.lines().find(|line| line.starts_with("tracing"));
    assert!(dependency.unwrap().contains("\"log\""), "{dependency:?}");
}
