//! `rondo apply`: buckets and access tokens as a file declares them. What the file does not name stays as it is.

mod undo;
mod upgrade;

use std::collections::BTreeMap;
use std::error::Error;
use std::io::Read;
use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::Args;
use http::{Method, StatusCode};
use rondo_client::{Answer, Request, encoded, read_token};
use rondo_storage::index::IndexFields;
use serde::Deserialize;
use serde_json::{Map, Value, json};

use self::upgrade::DuringUpgrade;
use crate::arguments::Target;
use crate::catalogue::index::dropped_by;
use crate::connection::client::call;
use crate::terminal::failure::Failure;
use crate::terminal::output::{Output, print, print_json, say};

/// Maximum size of the file, as of a ConfigMap.
const FILE_BYTES_MAX: usize = 1 << 20;
/// Maximum number of open brackets. The parser's time grows with the square of it.
const DEPTH_MAX: usize = 256;
/// Time limit for one change.
const PATIENCE: Duration = Duration::from_secs(30);

/// `rondo apply`.
#[derive(Clone, Debug, Args)]
pub(crate) struct ApplyArgs {
    /// YAML or JSON file with the maps `buckets` and `tokens`, or - for stdin
    file: PathBuf,
    /// Roll back from this newer file: reset the properties that only the newer file sets, and create no tokens
    #[arg(long, value_name = "LATER")]
    undo: Option<PathBuf>,
    /// What to do with a bucket that cannot be applied until the cluster upgrade has finished
    #[arg(long, value_name = "ACTION", env = "CHART_DURING_UPGRADE", hide_env = true, default_value = "fail")]
    during_upgrade: DuringUpgrade,
    #[command(flatten)]
    target: Target,
}

#[derive(Default, Deserialize)]
#[serde(deny_unknown_fields, expecting = "a map with buckets and tokens")]
struct Declared {
    #[serde(default)]
    buckets: BTreeMap<String, Map<String, Value>>,
    #[serde(default)]
    tokens: BTreeMap<String, Token>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields, expecting = "a map with token_file and scopes")]
struct Token {
    token_file: Option<PathBuf>,
    // No options, because a list that was left empty must not get the default.
    #[serde(default = "read_and_write")]
    scopes: Vec<String>,
    #[serde(default = "all_buckets")]
    buckets: Vec<String>,
    limits: Option<Map<String, Value>>,
    #[serde(default)]
    single_keys: bool,
    #[serde(default)]
    revoked: bool,
}

fn read_and_write() -> Vec<String> {
    vec!["read".into(), "write".into()]
}

fn all_buckets() -> Vec<String> {
    vec!["*".into()]
}

/// What one entry of the file asks for. The nodes check names and values.
#[derive(Clone)]
enum Goal {
    Bucket(Map<String, Value>),
    Token(Value),
    Revoked,
}

/// What has come of a goal.
#[derive(Default)]
struct Applied {
    has_changed: bool,
    dropped_indexes: Vec<String>,
}

impl Applied {
    fn of(has_changed: bool) -> Self {
        Self { has_changed, ..Self::default() }
    }

    fn json(&self, kind: &str, name: &str) -> Value {
        let mut result = json!({"kind": kind, "name": name, "changed": self.has_changed});
        if !self.dropped_indexes.is_empty() {
            result["dropped_indexes"] = json!(self.dropped_indexes);
        }
        result
    }

    fn lines(&self, kind: &str, name: &str) -> Vec<String> {
        let outcome = format!("{kind} {name}: {}", if self.has_changed { "changed" } else { "unchanged" });
        [outcome].into_iter().chain(self.drops(name)).collect()
    }

    fn drops(&self, name: &str) -> Vec<String> {
        self.dropped_indexes.iter().map(|index| format!("index {index} of {name}: dropped")).collect()
    }
}

pub(crate) async fn run(args: &ApplyArgs) -> Result<(), Failure> {
    let target = &args.target;
    let waits = args.during_upgrade == DuringUpgrade::Wait;
    if waits && args.file == Path::new("-") {
        return Err(Failure::Usage("--during-upgrade wait reads the file twice, so it cannot use stdin".into()));
    }
    let mut results = Vec::new();
    // The file is read again, because a rollback may have replaced it during the wait.
    while !apply_file(args, &mut results).await? && waits {
        upgrade::finished(target).await?;
    }
    // Results come last: a reader that closes the pipe must not end the work.
    match target.output {
        Output::Json => print_json(&results.into()),
        Output::Table => results.iter().filter_map(Value::as_str).try_for_each(print),
    }
}

/// Adds what is to be printed to `results`. Returns false if a bucket was skipped.
async fn apply_file(args: &ApplyArgs, results: &mut Vec<Value>) -> Result<bool, Failure> {
    let ApplyArgs { file, undo, during_upgrade, target } = args;
    let mut declared = read(file)?;
    match undo {
        Some(later) => undo::plan(&mut declared, read(later)?, file, &target.endpoint).await?,
        None if declared.buckets.is_empty() && declared.tokens.is_empty() => {
            return Err(invalid(file, "it declares no bucket and no token"));
        }
        None => {}
    }
    let goals = goals(declared, file)?;
    let mut drops = Vec::<String>::new();
    let mut is_complete = true;
    for (name, goal) in goals {
        let kind = if matches!(goal, Goal::Bucket(_)) { "bucket" } else { "token" };
        let applied = match during_upgrade.apply(&goal, &name, target).await {
            // The earlier text was revoked, or has gone to another token.
            Err(Failure::Conflict(why)) if undo.is_some() && kind == "token" => {
                say(&format!("token {name} is unchanged: {why}"));
                Applied::default()
            }
            Err(failure) => {
                // No results are printed, and the next run would find these indexes gone already.
                drops.iter().for_each(|line| say(line));
                say(&format!("rondo: stopped at {kind} {name}"));
                return Err(failure);
            }
            Ok(Some(applied)) => applied,
            Ok(None) => {
                is_complete = false;
                continue;
            }
        };
        drops.extend(applied.drops(&name));
        match target.output {
            Output::Json => results.push(applied.json(kind, &name)),
            Output::Table => results.extend(applied.lines(kind, &name).into_iter().map(Value::from)),
        }
    }
    Ok(is_complete)
}

fn invalid(file: &Path, why: impl std::fmt::Display) -> Failure {
    Failure::Failed(format!("{}: {why}", file.display()))
}

fn read(file: &Path) -> Result<Declared, Failure> {
    text(file).and_then(|text| parse(&text)).map_err(|why| invalid(file, why))
}

/// Reads the files of all tokens before anything changes.
fn goals(Declared { buckets, tokens }: Declared, file: &Path) -> Result<Vec<(String, Goal)>, Failure> {
    let mut goals: Vec<_> = buckets.into_iter().map(|(name, properties)| (name, Goal::Bucket(properties))).collect();
    for (name, token) in tokens {
        let goal = token.goal(&name, file).map_err(|why| invalid(file, format!("tokens.{name}: {why}")))?;
        goals.push((name, goal));
    }
    Ok(goals)
}

fn text(file: &Path) -> Result<String, Box<dyn Error>> {
    let source = crate::bulk::input::open(file)?
        .map_or_else(|| crate::bulk::input::text(std::io::stdin()), crate::bulk::input::text)?;
    let mut text = String::new();
    source.take(FILE_BYTES_MAX as u64 + 1).read_to_string(&mut text)?;
    if text.len() > FILE_BYTES_MAX { Err("it is larger than 1 MiB".into()) } else { Ok(text) }
}

fn parse(text: &str) -> Result<Declared, Box<dyn Error>> {
    let depth = text.bytes().try_fold(0_usize, |depth, byte| match byte {
        b'[' | b'{' => (depth < DEPTH_MAX).then_some(depth + 1),
        b']' | b'}' => Some(depth.saturating_sub(1)),
        _ => Some(depth),
    });
    depth.ok_or("its brackets are nested too deeply")?;
    let (documents, mut declared) = (|| serde_yaml_ng::Deserializer::from_str(text), None);
    for (untyped, typed) in documents().zip(documents()) {
        // Only this type refuses a name that occurs twice.
        let is_empty = serde_yaml_ng::Value::deserialize(untyped)?.is_null();
        if !is_empty && declared.replace(Declared::deserialize(typed)?).is_some() {
            return Err("it contains several documents: merge them into one".into());
        }
    }
    Ok(declared.unwrap_or_default())
}

impl Token {
    fn goal(self, name: &str, declared_in: &Path) -> Result<Goal, String> {
        if self.revoked {
            return Ok(Goal::Revoked);
        }
        let file = declared_in.with_file_name(self.token_file.ok_or("token_file is missing")?);
        let text = read_token(&file).map_err(|why| format!("{}: {why}", file.display()))?;
        let mut body =
            json!({"name": name, "token": text, "scopes": self.scopes, "buckets": self.buckets, "limits": self.limits});
        // Nodes before release 0.5.0 refuse the field.
        if self.single_keys {
            body["single_keys"] = true.into();
        }
        Ok(Goal::Token(body))
    }
}

/// The indexes of a bucket that these properties leave out, or define in another way.
fn indexes_to_drop<'a>(bucket: &'a Value, properties: &Map<String, Value>) -> Vec<&'a String> {
    let (Some(present), Some(declared)) = (bucket["indexes"].as_object(), properties.get("indexes")) else {
        return Vec::new();
    };
    // The same index can be spelt in several ways.
    let read = |definition: &Value| IndexFields::try_from(definition.clone()).ok();
    present.iter().filter(|(name, index)| read(&declared[name.as_str()]) != read(index)).map(|(name, _)| name).collect()
}

impl Goal {
    async fn apply(self, name: &str, target: &Target) -> Result<Applied, Failure> {
        let send = async |request| -> Result<Answer, Failure> {
            Ok(call(&target.endpoint, request, PATIENCE).await?.successful()?)
        };
        let with =
            |request: Request, body: Value| request.header("Content-Type", "application/json").body(body.to_string());
        match self {
            Self::Bucket(properties) => {
                let path = format!("/v1/buckets/{}", encoded(name));
                let before: Value = send(Request::get(&path)).await?.json()?;
                for index in indexes_to_drop(&before, &properties) {
                    say(&format!("dropping index {index} of {name}"));
                }
                let after = send(with(Request::new(Method::PUT, path), properties.into())).await?;
                Ok(Applied { has_changed: before != after.json::<Value>()?, dropped_indexes: dropped_by(&after) })
            }
            Self::Token(body) => {
                let answer = send(with(Request::new(Method::POST, "/v1/tokens"), body)).await?;
                Ok(Applied::of(answer.status == StatusCode::CREATED))
            }
            Self::Revoked => match send(Request::new(Method::DELETE, format!("/v1/tokens/{}", encoded(name)))).await {
                Err(Failure::NotFound(_)) => Ok(Applied::default()),
                revoked => revoked.map(|_| Applied::of(true)),
            },
        }
    }
}
