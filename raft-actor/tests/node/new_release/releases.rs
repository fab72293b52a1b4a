//! Releases of a notebook, which differ in their commands and in what they refuse.

use std::marker::PhantomData;

use raft_actor::{ApplyError, EntryContext, SimpleStateMachine};
use serde::de::{DeserializeOwned, IgnoredAny};
use serde::{Deserialize, Serialize};

/// The command of a release.
pub(super) trait Release: Serialize + DeserializeOwned + Send + Sync + 'static {
    const VERSION: u32 = 0;

    /// Returns the line that the command adds, or refuses the command.
    fn line(&self) -> Result<String, ApplyError>;
}

#[derive(Serialize, Deserialize)]
#[serde(bound = "")]
pub(super) struct Notebook<R> {
    pub(super) lines: Vec<String>,
    #[serde(skip)]
    release: PhantomData<R>,
}

impl<R> Default for Notebook<R> {
    fn default() -> Self {
        Self {
            lines: Vec::new(),
            release: PhantomData,
        }
    }
}

impl<R: Release> SimpleStateMachine for Notebook<R> {
    type Command = R;
    type Response = ();

    fn check(&self, _: EntryContext, command: &R) -> Result<(), ApplyError> {
        command.line().map(drop)
    }

    fn apply(&mut self, _: EntryContext, command: R) {
        self.lines.extend(command.line());
    }

    fn supported_version(&self) -> u32 {
        R::VERSION
    }
}

/// What the first release does.
fn line(text: &str, author: Option<&str>) -> Result<String, ApplyError> {
    match text {
        "" => Err(ApplyError::new("the text is empty")),
        _ => Ok(format!("{}: {text}", author.unwrap_or("?"))),
    }
}

/// Defines a command with these fields, and the line that it adds.
macro_rules! release {
    ($(#[$outer:meta])* $name:ident { $($(#[$inner:meta])* $field:ident: $type:ty),* } => |$it:ident| $line:expr $(, version $version:literal)?) => {
        #[derive(Debug, Serialize, Deserialize)]
        $(#[$outer])*
        pub(super) struct $name {
            $($(#[$inner])* pub(super) $field: $type),*
        }

        impl Release for $name {
            $(const VERSION: u32 = $version;)?

            fn line(&self) -> Result<String, ApplyError> {
                let $it = self;
                $line
            }
        }
    };
}

release!(First { text: String, author: Option<String> } => |it| line(&it.text, it.author.as_deref()));

impl First {
    pub(super) fn new(text: &str, author: Option<&str>) -> Self {
        Self {
            text: text.to_owned(),
            author: author.map(str::to_owned),
        }
    }
}

release!(RenamedText { body: String, author: Option<String> } => |it| line(&it.body, it.author.as_deref()));
release!(RenamedOption { text: String, writer: Option<String> } => |it| line(&it.text, it.writer.as_deref()));
release!(DroppedOption { text: String } => |it| line(&it.text, None));
release!(DroppedInNewVersion { text: String } => |it| line(&it.text, None), version 1);
release!(NeedsAuthor { text: String, author: Option<String> } => |it| match &it.author {
    Some(author) => line(&it.text, Some(author)),
    None => Err(ApplyError::new("who?")),
});
release!(AcceptsEmpty { text: String, author: Option<String> } => |it| {
    line(&it.text, it.author.as_deref()).or(Ok(String::new()))
});

release!(Reworded { text: String, author: Option<String> } => |it| {
    line(&it.text, it.author.as_deref()).map_err(|_| ApplyError::new("please write something"))
});
release!(NewField { text: String, author: Option<String>, #[serde(default)] stars: u8 } => |it| {
    line(&it.text, it.author.as_deref())
});
release!(NewFieldInNewVersion { text: String, author: Option<String>, #[serde(default)] stars: u8 } => |it| {
    line(&it.text, it.author.as_deref())
}, version 1);
release!(Alias { text: String, #[serde(alias = "author")] writer: Option<String> } => |it| {
    line(&it.text, it.writer.as_deref())
});
release!(DroppedOnPurpose {
    text: String,
    #[serde(default, skip_serializing, rename = "author")] _author: IgnoredAny
} => |it| line(&it.text, None));
release!(OmitsAuthor {
    text: String,
    #[serde(default, skip_serializing_if = "Option::is_none")] author: Option<String>
} => |it| line(&it.text, it.author.as_deref()));
release!(#[serde(tag = "type")] Tagged { text: String } => |it| line(&it.text, None));
release!(Panics { text: String, author: Option<String> } => |it| {
    assert!(it.text != "boom", "on purpose");
    line(&it.text, it.author.as_deref())
});
release!(RefusesBoom { text: String, author: Option<String> } => |it| match it.text.as_str() {
    "boom" => Err(ApplyError::new("no")),
    text => line(text, it.author.as_deref()),
});
