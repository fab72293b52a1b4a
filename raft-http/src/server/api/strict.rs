//! Finds the fields in a client's JSON that the program would ignore.
//!
//! `#[serde(deny_unknown_fields)]` cannot do this for commands, because it would also apply to the log, where a newer
//! version of the program may have added a field.
//!
//! Invariant: a field that the program reads is never reported, even if it is an alias or is not serialized again.

use std::collections::BTreeMap;

use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_ignored::Path;
use serde_json::{Value, json};

use crate::wire::Json;

/// The maximum number of field names for which a command is parsed again. It limits the work for one request.
const MAX_TRIALS: usize = 32;

/// Parses `json`, and rejects a field that `T` skips.
pub(super) fn parse<T: DeserializeOwned>(json: &Json) -> Result<T, String> {
    let mut unknown = None;
    let mut text = serde_json::Deserializer::from_str(json.as_str());
    let parsed = serde_ignored::deserialize(&mut text, |path| {
        if let Path::Map { key, .. } = path {
            unknown.get_or_insert(key);
        }
    });

    match (unknown, parsed) {
        (None, parsed) => parsed.map_err(|error| error.to_string()),
        (Some(name), Ok(_)) => Err(format!("unknown field `{name}`")),
        (Some(name), Err(error)) => Err(format!("unknown field `{name}`, and {error}")),
    }
}

/// Like [`parse`], but also finds the fields that serde drops without notice: those in types with `#[serde(tag)]`,
/// `#[serde(untagged)]` or `#[serde(flatten)]`. Such a field is unknown if changing its value does not change the
/// parsed command.
pub(super) fn parse_command<T: Serialize + DeserializeOwned>(json: &Json) -> Result<T, String> {
    let command = parse(json)?;
    let understood = serde_json::to_vec(&command).unwrap_or_default();
    if understood == json.as_str().as_bytes() {
        return Ok(command);
    }

    let Ok(sent) = json.parse::<Value>() else {
        return Ok(command);
    };
    let Ok(kept) = serde_json::from_slice(&understood) else {
        return Ok(command);
    };

    let mut missing = BTreeMap::new();
    find_missing(&sent, &kept, &mut Vec::new(), &mut missing);
    for ((name, _), pointer) in missing {
        let mut changed = sent.clone();
        if let Some(value) = changed.pointer_mut(&pointer) {
            *value = json!([[["another value"]]]);
        }

        let again = T::deserialize(changed).and_then(|command| serde_json::to_vec(&command));
        if again.is_ok_and(|again| count_bytes(&again) == count_bytes(&understood)) {
            return Err(format!("unknown field `{name}`"));
        }
    }
    Ok(command)
}

/// Counts each byte value. Unlike the text, the result does not depend on the order in a `HashMap`.
fn count_bytes(text: &[u8]) -> [usize; 256] {
    let mut counts = [0; 256];
    for byte in text {
        counts[usize::from(*byte)] += 1;
    }
    counts
}

/// Collects the names of the fields that `sent` has and `kept` lacks, each with the JSON pointer of one such field.
fn find_missing<'a>(
    sent: &'a Value,
    kept: &Value,
    path: &mut Vec<String>,
    missing: &mut BTreeMap<(&'a str, bool), String>,
) {
    for (position, item) in sent.as_array().into_iter().flatten().enumerate() {
        path.push(format!("/{position}"));
        find_missing(item, &kept[position], path, missing);
        path.pop();
    }

    for (name, value) in sent.as_object().into_iter().flatten() {
        path.push(format!("/{}", name.replace('~', "~0").replace('/', "~1")));
        if kept.get(name).is_none() && missing.len() < MAX_TRIALS {
            // Serialization often omits empty values on purpose. So a field with an empty value is tested separately
            // from a field of the same name with another value.
            let is_empty =
                [json!(null), json!(false), json!(0), json!(""), json!([])].contains(value);
            missing
                .entry((name, is_empty))
                .or_insert_with(|| path.concat());
        }
        find_missing(value, &kept[name], path, missing);
        path.pop();
    }
}

#[cfg(test)]
mod tests {
    use std::collections::HashMap;

    use serde::Deserialize;

    use super::*;

    #[derive(Default, Serialize, Deserialize)]
    #[serde(default)]
    struct Pay {
        #[serde(alias = "place")]
        seat: String,
        #[serde(skip_serializing_if = "Option::is_none")]
        if_free: Option<bool>,
        notes: HashMap<String, Value>,
        more: Vec<Pay>,
    }

    #[derive(Serialize, Deserialize)]
    #[serde(tag = "type")]
    enum Tagged {
        Pay(Pay),
    }

    #[derive(Serialize, Deserialize)]
    enum Command {
        Plain(Pay),
        Tagged(Tagged),
        Flat {
            #[serde(flatten)]
            pay: Pay,
        },
    }

    #[test]
    fn exactly_the_ignored_fields_are_refused() {
        for (fields, unknown) in [
            (r#""seat": "A""#, None),
            (r#""place": "A", "if_free": null"#, None),
            (
                r#""notes": {"any": {"name": 1}, "b": null}, "more": [{"place": ""}]"#,
                None,
            ),
            (r#""seat": "A", "currency": "JPY""#, Some("currency")),
            (
                r#""if_fre": null, "notes": {"a": 1, "b": 2, "c": 3}"#,
                Some("if_fre"),
            ),
            (r#""more": [{}, {"a/b~": {"c": 1}}]"#, Some("a/b~")),
        ] {
            for start in [
                r#"{"Plain": {"#,
                r#"{"Tagged": {"type": "Pay", "#,
                r#"{"Flat": {"#,
            ] {
                let json = serde_json::from_str(&format!("{start}{fields}}}}}")).unwrap();
                let expected = unknown.map(|name| format!("unknown field `{name}`"));
                assert_eq!(parse_command::<Command>(&json).err(), expected, "{json:?}");
            }
        }
    }
}
