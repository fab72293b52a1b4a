//! Checks that links lead to a file and a heading.

use std::fs;
use std::path::Path;

/// Whether `link` leads from the document `from` to a file, and to a heading in that file if it names one.
pub(super) fn is_valid_link(from: &Path, link: &str) -> bool {
    let (file, heading) = link.split_once('#').unwrap_or((link, ""));
    let file = if file.is_empty() {
        from.to_owned()
    } else {
        from.with_file_name(file)
    };

    let has_heading = |text: String| {
        text.lines()
            .any(|line| line.starts_with('#') && anchor(line) == heading)
    };
    file.exists() && (heading.is_empty() || fs::read_to_string(file).is_ok_and(has_heading))
}

/// Returns the name under which a link refers to a heading.
fn anchor(heading: &str) -> String {
    let words = heading
        .trim_start_matches('#')
        .trim()
        .to_lowercase()
        .replace(' ', "-");
    words.replace(|c: char| !c.is_alphanumeric() && c != '-' && c != '_', "")
}

#[cfg(test)]
mod tests {
    use std::process::Command;

    use super::super::document::{Document, Reference};
    use super::*;

    fn root() -> &'static Path {
        let harness = Path::new(env!("CARGO_MANIFEST_DIR"));
        harness.ancestors().nth(2).unwrap()
    }

    /// Returns the names and the contents of the repository's text files. The copies of released programs are left out,
    /// and so are these checks, whose tests have made-up links.
    fn text_files() -> Vec<(String, String)> {
        let listed = Command::new("git")
            .args([
                "ls-files",
                "--",
                ":!tests/released",
                ":!tests/harness/src/docs",
            ])
            .current_dir(root())
            .output()
            .unwrap();

        let names = String::from_utf8(listed.stdout).unwrap();
        names
            .lines()
            .filter(|name| !root().join(name).is_symlink())
            .filter_map(|name| Some((name.to_owned(), fs::read_to_string(root().join(name)).ok()?)))
            .collect()
    }

    /// Finds paths such as `docs/alerts.md#data` in a message, a comment or a recipe.
    fn cited_pages(text: &str) -> impl Iterator<Item = &str> {
        text.split(|c: char| !c.is_ascii_alphanumeric() && !"/-_.#".contains(c))
            .map(|word| word.trim_end_matches('.'))
            .filter(|word| word.starts_with("docs/") && word.contains(".md"))
    }

    #[test]
    fn every_page_that_the_code_or_a_recipe_cites_exists() {
        let mut count = 0;
        let mut broken = Vec::new();
        for (name, text) in text_files() {
            for page in cited_pages(&text) {
                count += 1;
                if !is_valid_link(&root().join("README.md"), page) {
                    broken.push(format!("{name}: {page}"));
                }
            }
        }

        assert!(count > 50, "found only {count} paths");
        assert!(broken.is_empty(), "{broken:#?}");
    }

    #[test]
    fn every_link_in_a_document_resolves() {
        let mut count = 0;
        let mut broken = Vec::new();
        for (name, text) in text_files() {
            // The documents in `src` belong to the API reference, whose links rustdoc checks.
            if !name.ends_with(".md") || name.contains("/src/") {
                continue;
            }

            for mention in Document::parse(&text).expect(&name).references {
                let Reference::FileLink(link) = mention.target else {
                    continue;
                };
                count += 1;
                if !is_valid_link(&root().join(&name), &link) {
                    broken.push(format!("{name}:{}: {link}", mention.line_number));
                }
            }
        }

        assert!(count > 200, "found only {count} links");
        assert!(broken.is_empty(), "{broken:#?}");
    }
}
