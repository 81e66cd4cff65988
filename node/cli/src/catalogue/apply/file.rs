//! Reads the YAML or JSON file in which `rondo apply` finds buckets and access tokens.

use std::collections::BTreeMap;
use std::error::Error;
use std::io::Read;
use std::path::{Path, PathBuf};

use rondo_client::read_token;
use serde::Deserialize;
use serde_json::{Map, Value, json};

use super::goal::Goal;
use crate::bulk::input;
use crate::terminal::failure::Failure;

/// The maximum size of the file, which is that of a Kubernetes ConfigMap.
const FILE_BYTES_MAX: usize = 1 << 20;

/// The maximum nesting of brackets. The YAML parser's time grows with the square of it.
const DEPTH_MAX: usize = 256;

/// The contents of the file.
#[derive(Default, Deserialize)]
#[serde(deny_unknown_fields, expecting = "a map with buckets and tokens")]
pub(super) struct Declarations {
    /// The properties of each bucket.
    #[serde(default)]
    pub(super) buckets: BTreeMap<String, Map<String, Value>>,

    #[serde(default)]
    pub(super) tokens: BTreeMap<String, TokenDeclaration>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields, expecting = "a map with token_file and scopes")]
pub(super) struct TokenDeclaration {
    /// The file with the token's secret, relative to the folder of the file that declares it.
    pub(super) token_file: Option<PathBuf>,

    // The two lists are not `Option`s. YAML reads `scopes:` without a value as null, and a list that was left empty
    // must not get the default.
    #[serde(default = "read_and_write")]
    scopes: Vec<String>,

    #[serde(default = "all_buckets")]
    buckets: Vec<String>,

    limits: Option<Map<String, Value>>,

    #[serde(default)]
    single_keys: bool,

    #[serde(default)]
    pub(super) revoked: bool,
}

fn read_and_write() -> Vec<String> {
    vec!["read".into(), "write".into()]
}

fn all_buckets() -> Vec<String> {
    vec!["*".into()]
}

impl Declarations {
    /// Reads a file, or stdin for `-`.
    pub(super) fn read(file: &Path) -> Result<Self, Failure> {
        let text = read_text(file).map_err(|why| invalid(file, why))?;
        parse(&text).map_err(|why| invalid(file, why))
    }

    /// Returns the name and the goal (the desired state) of each bucket, and then of each token. It reads all token
    /// files, so that a missing one is noticed before anything changes.
    pub(super) fn into_goals(self, file: &Path) -> Result<Vec<(String, Goal)>, Failure> {
        let mut goals = Vec::new();

        for (name, properties) in self.buckets {
            goals.push((name, Goal::Bucket(properties)));
        }

        for (name, token) in self.tokens {
            let goal = token.into_goal(&name, file).map_err(|why| invalid(file, format!("tokens.{name}: {why}")))?;
            goals.push((name, goal));
        }

        Ok(goals)
    }
}

impl TokenDeclaration {
    fn into_goal(self, name: &str, declared_in: &Path) -> Result<Goal, String> {
        if self.revoked {
            return Ok(Goal::RevokedToken);
        }

        let token_file = self.token_file.ok_or("token_file is missing")?;
        let token_file = declared_in.with_file_name(token_file);
        let secret = read_token(&token_file).map_err(|why| format!("{}: {why}", token_file.display()))?;

        let mut body = json!({
            "name": name,
            "token": secret,
            "scopes": self.scopes,
            "buckets": self.buckets,
            "limits": self.limits,
        });

        // Nodes before release 0.5.0 refuse this field, so it is only sent if it is true.
        if self.single_keys {
            body["single_keys"] = true.into();
        }

        Ok(Goal::Token(body))
    }
}

/// Returns the error for a file that cannot be applied.
pub(super) fn invalid(file: &Path, why: impl std::fmt::Display) -> Failure {
    Failure::Failed(format!("{}: {why}", file.display()))
}

fn read_text(file: &Path) -> Result<String, Box<dyn Error>> {
    let source = match input::open(file)? {
        Some(file) => input::text(file)?,
        None => input::text(std::io::stdin())?,
    };

    let mut text = String::new();
    source.take(FILE_BYTES_MAX as u64 + 1).read_to_string(&mut text)?;
    if text.len() > FILE_BYTES_MAX {
        return Err("it is larger than 1 MiB".into());
    }

    Ok(text)
}

/// Parses the only YAML document in the text. Empty documents do not count.
fn parse(text: &str) -> Result<Declarations, Box<dyn Error>> {
    if is_nested_too_deeply(text) {
        return Err("its brackets are nested too deeply".into());
    }

    // Each document is parsed twice, because only the untyped `Value` refuses a name that occurs twice in a map.
    let untyped_documents = serde_yaml_ng::Deserializer::from_str(text);
    let typed_documents = serde_yaml_ng::Deserializer::from_str(text);

    let mut found = None;
    for (untyped, typed) in untyped_documents.zip(typed_documents) {
        if serde_yaml_ng::Value::deserialize(untyped)?.is_null() {
            continue;
        }

        let declarations = Declarations::deserialize(typed)?;
        if found.is_some() {
            return Err("it contains several documents: merge them into one".into());
        }
        found = Some(declarations);
    }

    Ok(found.unwrap_or_default())
}

fn is_nested_too_deeply(text: &str) -> bool {
    let mut depth = 0_usize;

    for byte in text.bytes() {
        match byte {
            b'[' | b'{' => depth += 1,
            b']' | b'}' => depth = depth.saturating_sub(1),
            _ => {}
        }

        if depth > DEPTH_MAX {
            return true;
        }
    }

    false
}
