//! Derives the commands that start other nodes from the command line and the environment of this node.
//!
//! Invariant: no command contains a secret. The flags for keys and tokens are left out, and the value of
//! `--cluster-secret-file` is shown only if it is the path of a file.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::path::{Path, PathBuf};

use clap::CommandFactory;
use clap::parser::ValueSource;
use raft_actor::NodeId;

use super::shell::quote;
use crate::args::Args;
use crate::chat;

/// The flags that other nodes do not share, apart from those that begin with `http`.
const OWN_FLAGS: [&str; 7] = [
    "at",
    "id",
    "data",
    "name",
    "learner",
    "replacing",
    "first-state",
];
/// The flags that each node needs if this one has them, with a value that this node cannot know.
const UNKNOWN_FLAGS: [&str; 5] = ["listen", "advertise", "tls-cert", "tls-key", "own-tls-name"];
const SECRET_FLAG: &str = "cluster-secret-file";
const SECRET_VARIABLE: &str = "RAFT_CLUSTER_SECRET";
/// `make chat` sets this variable to its own command, with `{id}` in place of the id.
const TEMPLATE_VARIABLE: &str = "DEMO_CHAT_START_COMMAND";

/// A command as quoted parts, each of which is a word or a flag with its value.
pub(crate) type ShellCommand = Vec<String>;

/// How this program was started. It has no `Debug`, because it can contain a secret.
#[derive(Default)]
pub(crate) struct Invocation {
    program: String,
    subcommand: String,
    /// The values by flag, without the dashes. A setting from the environment counts as a flag, because another
    /// terminal may lack the variable.
    flags: BTreeMap<String, String>,
    has_secret_variable: bool,
    template: Option<String>,
}

impl Invocation {
    /// Reads the `words` of a command line, including the program. Returns `None` unless they are valid, and UTF-8.
    pub(crate) fn parse(
        words: Vec<OsString>,
        environment: impl Fn(&str) -> Option<String>,
    ) -> Option<Self> {
        let variable = |name: &str| environment(name).filter(|value| !value.is_empty());
        let mut parser = Args::command();
        let matches = parser.try_get_matches_from_mut(&words).ok()?;
        let (subcommand, matches) = matches.subcommand()?;

        let mut flags = BTreeMap::new();
        for argument in parser.find_subcommand(subcommand)?.get_arguments() {
            let flag = match argument.get_long() {
                Some(flag) if argument.get_action().takes_values() => flag,
                _ => continue,
            };

            let id = argument.get_id().as_str();
            let value = if matches.value_source(id) == Some(ValueSource::CommandLine) {
                Some(matches.get_raw(id)?.next()?.to_str()?.to_owned())
            } else {
                variable(&format!("RAFT_{}", flag.replace('-', "_").to_uppercase()))
            };
            flags.extend(value.map(|value| (flag.to_owned(), value)));
        }

        Some(Self {
            program: words.first()?.to_str()?.to_owned(),
            subcommand: subcommand.to_owned(),
            flags,
            has_secret_variable: variable(SECRET_VARIABLE).is_some(),
            template: variable(TEMPLATE_VARIABLE),
        })
    }

    pub(crate) fn is_demo(&self) -> bool {
        self.subcommand == "demo"
    }

    /// Returns what the user adds to a command to choose a name.
    pub(crate) fn name_option(&self) -> &'static str {
        if self.template.is_some() {
            "NAME=…"
        } else {
            "--name NAME"
        }
    }

    pub(crate) fn flag(&self, name: &str) -> Option<&str> {
        self.flags.get(name).map(String::as_str)
    }

    /// Returns the command for the node at position `index` of the `list` with which this node was started.
    pub(crate) fn start_listed(&self, list: &[String], index: usize) -> Option<ShellCommand> {
        let mut words = vec![self.subcommand.clone()];
        if self.subcommand == "start" {
            words.push(list.join(","));
        }
        self.command(&words, ("at", list.get(index)?), index as u64 + 1)
    }

    /// Returns the command for another node of `--peers`.
    pub(crate) fn start_peer(&self, id: NodeId) -> Option<ShellCommand> {
        let id_text = id.to_string();
        match &self.template {
            Some(template) => {
                let command = chat::one_line(&template.replace("{id}", &id_text));
                Some(command.split(' ').map(quote).collect())
            }
            None => self.command(&["node".to_owned()], ("id", &id_text), id.0),
        }
    }

    /// Returns the command that creates a cluster at `address`.
    pub(crate) fn lead(&self, address: &str) -> Option<ShellCommand> {
        self.command(&["lead".to_owned()], ("at", address), 1)
    }

    /// Returns the flags and variables that the user must add to the commands.
    pub(crate) fn missing_settings(&self) -> Vec<String> {
        let unknown = self.flags.keys().filter(|flag| self.is_unknown(flag));
        let mut settings: Vec<_> = unknown.map(|flag| format!("--{flag}")).collect();

        if self.has_secret_variable && !self.flags.contains_key(SECRET_FLAG) {
            settings.push(format!("the variable {SECRET_VARIABLE}"));
        }
        settings
    }

    fn is_unknown(&self, flag: &str) -> bool {
        if flag == SECRET_FLAG {
            // The value can be a pipe, or by mistake the secret itself.
            return !self
                .flag(flag)
                .is_some_and(|path| Path::new(path).is_file());
        }
        UNKNOWN_FLAGS.contains(&flag)
    }

    /// Builds the command for the node with this `number`, which the flag `identity` selects. Returns `None` if the
    /// command cannot be copied from the screen, and on Windows, whose shells quote differently.
    fn command(
        &self,
        words: &[String],
        identity: (&str, &str),
        number: u64,
    ) -> Option<ShellCommand> {
        if cfg!(windows) || self.program.is_empty() {
            return None;
        }

        let folder = sibling_folder(Path::new(self.flag("data").unwrap_or_default()), number);
        let mut flags = vec![identity, ("data", folder.to_str()?)];
        for (flag, value) in &self.flags {
            let is_own = OWN_FLAGS.contains(&flag.as_str()) || flag.starts_with("http");
            if !is_own && !self.is_unknown(flag) {
                flags.push((flag, value));
            }
        }

        let mut parts = vec![quote(&self.program)];
        parts.extend(words.iter().map(|word| quote(word)));
        for (flag, value) in flags {
            let is_ambiguous = value.is_empty() || value.starts_with('-');
            let separator = if is_ambiguous { '=' } else { ' ' };
            parts.push(format!("--{flag}{separator}{}", quote(value)));
        }

        if parts.iter().any(|part| part.contains(chat::must_escape)) {
            return None;
        }
        Some(parts)
    }
}

/// Chooses a data folder next to `own` for the node with this `number`: `data/b` for `data/a`, `node2` for `node1`, and
/// otherwise `node2`.
fn sibling_folder(own: &Path, number: u64) -> PathBuf {
    let own_name = own
        .file_name()
        .and_then(|name| name.to_str())
        .unwrap_or_default();
    let stem = own_name.trim_end_matches(|c: char| c.is_ascii_digit());
    let is_letter = matches!(own_name.as_bytes(), [b'a'..=b'z']);
    let letter = ('a'..='z')
        .zip(1..)
        .find(|(_, position)| *position == number);

    let mut name = match letter {
        Some((letter, _)) if is_letter => letter.to_string(),
        _ if stem != own_name => format!("{stem}{number}"),
        _ => format!("node{number}"),
    };
    if name == own_name {
        name = format!("other{number}");
    }
    own.with_file_name(name)
}

#[cfg(test)]
#[cfg(unix)]
pub(super) mod tests {
    use super::*;

    pub(in crate::tui) fn invocation(line: &str, variables: &[(&str, &str)]) -> Invocation {
        let variables: BTreeMap<_, _> = variables.iter().copied().collect();
        let words = line.split(' ').map(OsString::from).collect();
        Invocation::parse(words, |name| {
            variables.get(name).map(|value| (*value).to_owned())
        })
        .unwrap()
    }

    fn second_node(invocation: &Invocation) -> String {
        let list = ["a:1", "b:2"].map(String::from);
        invocation.start_listed(&list, 1).unwrap().join(" ")
    }

    #[test]
    fn another_node_gets_the_shared_settings_and_its_own_address_and_folder() {
        let line = "./chat start --name=ann a:1 b:2 --at=a:1 --http 127.0.0.1:1 --http-insecure --store segments";
        let listed = invocation(
            line,
            &[("RAFT_DATA", "my data/a"), ("RAFT_CLUSTER_NAME", "-x")],
        );
        assert_eq!(
            second_node(&listed),
            r"./chat start a:1,b:2 --at b:2 --data my\ data/b --cluster-name=-x --store segments"
        );
        assert_eq!(listed.missing_settings(), [""; 0]);

        let line = "chat node --id 1 --peers 1=a:1,2=b:2 --data node1";
        let peer = invocation(line, &[]).start_peer(NodeId(2)).unwrap();
        assert_eq!(
            peer.join(" "),
            "chat node --id 2 --data node2 --peers 1=a:1,2=b:2"
        );

        let make = invocation(line, &[(TEMPLATE_VARIABLE, "make chat ID={id}")]);
        assert_eq!(
            make.start_peer(NodeId(2)).unwrap(),
            ["make", "chat", "ID=2"]
        );
    }

    #[test]
    fn no_command_contains_a_secret() {
        let line = "chat start a:1,b:2 --at a:1 --data 1 --tls-key -----hidden --http a:2 --http-tokens hidden";
        let by_mistake = invocation(&format!("{line} --cluster-secret-file hidden"), &[]);
        assert_eq!(
            second_node(&by_mistake),
            "chat start a:1,b:2 --at b:2 --data 2"
        );
        assert_eq!(
            by_mistake.missing_settings(),
            ["--cluster-secret-file", "--tls-key"]
        );

        let by_variable = invocation(line, &[(SECRET_VARIABLE, "hidden")]);
        assert!(!second_node(&by_variable).contains("hidden"));
        assert_eq!(
            by_variable.missing_settings(),
            ["--tls-key", "the variable RAFT_CLUSTER_SECRET"]
        );

        let by_file = invocation(&format!("{line} --cluster-secret-file Cargo.toml"), &[]);
        assert!(second_node(&by_file).ends_with(" --cluster-secret-file Cargo.toml"));
    }

    #[test]
    fn a_command_with_control_characters_is_not_shown() {
        let invocation = invocation("chat join a:1 --at b:2 --data \x1b[2J/b", &[]);
        assert_eq!(invocation.lead("a:1"), None);
    }

    #[test]
    fn the_folder_of_another_node_follows_the_pattern_and_differs() {
        for (own, second) in [
            ("data/a", "data/b"),
            ("chat/1/", "chat/2"),
            ("/tmp/node3", "/tmp/node2"),
            ("data", "node2"),
            ("data/2", "data/other2"),
            ("", "node2"),
        ] {
            assert_eq!(sibling_folder(Path::new(own), 2), Path::new(second));
        }
    }
}
