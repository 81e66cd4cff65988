//! `rondo inspect`: shows what each node stores for one key, side by side.
//!
//! The table has a column for each node and a row for each version. A version is identified by its *dot*, the unique ID
//! of its write. The node that responds also sends the *lineage*: a readable label for each dot, and the causal order
//! of the versions.

use clap::Args;
use rondo_api::versions::{self, Descent, Dot, Lineage, Local, Replicas};
use rondo_client::encoded;
use serde::Deserialize;
use serde_json::value::RawValue;

use crate::arguments::Target;
use crate::connection::client::fetch;
use crate::terminal::failure::Failure;
use crate::terminal::output::{Output, bytes, compact, print, print_exact, table_as_named};

/// The number of characters of a value that the table shows.
const VALUE_CHARS_MAX: usize = 30;

/// The number of hex digits that are shown of a dot's actor, the storage instance that made the write.
const ACTOR_DIGITS: usize = 8;

/// `rondo inspect`.
#[derive(Clone, Debug, Args)]
pub(crate) struct InspectArgs {
    /// The bucket and the key
    #[arg(value_name = "BUCKET/KEY", value_parser = parse_bucket_and_key)]
    name: (String, String),

    #[command(flatten)]
    target: Target,
}

/// One node's entry in the response. Despite the name, the node may hold the key without being a replica, for example
/// as a fallback: `owner` tells them apart. `copy` is `None` if the node did not respond.
type Replica = versions::Replica<Version>;

/// The response with its replicas left unparsed, so that `--output json` does not round the numbers in values.
#[derive(Deserialize)]
struct Unread {
    replicas: Box<RawValue>,
}

/// The fields of a version that tables show, here and for the siblings of a read. The value is in one of `value`,
/// `text` and `base64`.
#[derive(Deserialize)]
pub(crate) struct Version {
    /// `None` for the siblings of a read.
    dot: Option<Dot>,

    pub(crate) etag: String,

    pub(crate) modified: String,

    /// The size of the value. `None` for a tombstone.
    pub(crate) bytes: Option<u64>,

    expires: Option<String>,

    /// The value if it is JSON. It stays unparsed, so that its numbers keep all their digits.
    value: Option<Box<RawValue>>,

    /// The value if it is other text.
    text: Option<String>,

    /// The value if it is binary.
    base64: Option<String>,
}

impl Version {
    /// Returns the value as text, or a placeholder for a binary value or a tombstone.
    pub(crate) fn shown(&self) -> String {
        if let Some(text) = &self.text {
            return text.clone();
        }
        if self.base64.is_some() {
            return "(binary)".into();
        }
        if self.bytes.is_none() {
            return "(deleted)".into();
        }

        // The JSON value `null` is deserialized as `None`.
        compact(self.value.as_deref().unwrap_or(RawValue::NULL))
    }
}

fn parse_bucket_and_key(text: &str) -> Result<(String, String), String> {
    let (bucket, key) = text.split_once('/').ok_or("expected BUCKET/KEY")?;
    Ok((bucket.into(), key.into()))
}

pub(crate) async fn run(args: &InspectArgs) -> Result<(), Failure> {
    let (bucket, key) = &args.name;
    let path = format!("/v1/replicas/{}/{}", encoded(bucket), encoded(key));
    let response = fetch(&args.target.endpoint, &path).await?;

    match args.target.output {
        Output::Table => print(&side_by_side(&response.json::<Replicas<Version>>()?)),
        Output::Json => print_exact(&response.json::<Unread>()?.replicas),
    }
}

/// Returns the table, then how the versions are related, then whether the replicas agree.
fn side_by_side(Replicas { replicas, lineage }: &Replicas<Version>) -> String {
    let header = row("node", replicas, |replica| Some(replica.node.clone()));
    let mut rows = vec![
        row("role", replicas, |replica| Some(role(replica))),
        row("vector clock", replicas, |replica| clock_cell(replica, lineage)),
    ];

    for dot in distinct_dots(replicas) {
        let title = format!("version\n{}", label(dot, lineage));
        rows.push(row(&title, replicas, |replica| version_with_dot(replica, dot).map(version_cell)));
    }

    format!("{}\n\n{}{}", table_as_named(header, &rows), relations(lineage), verdict(replicas))
}

/// Returns a title and a cell for each node. A node for which `cell` returns `None` gets a dash.
fn row(title: &str, replicas: &[Replica], cell: impl Fn(&Replica) -> Option<String>) -> Vec<String> {
    let mut row = vec![title.to_owned()];
    for replica in replicas {
        row.push(cell(replica).unwrap_or_else(|| "-".into()));
    }
    row
}

/// Returns the node's vector clock with one entry to a line, or `None` if it has no entries.
fn clock_cell(replica: &Replica, lineage: &Lineage) -> Option<String> {
    let clock = &replica.copy.as_ref()?.clock;
    if clock.is_empty() {
        return None;
    }

    let mut entries: Vec<String> = clock.iter().map(|entry| label(&entry.0, lineage)).collect();
    entries.sort();
    Some(entries.join("\n"))
}

/// Says which version descends from which, with a line for each relation.
fn relations(lineage: &Lineage) -> String {
    let mut text = String::new();

    for Descent { versions, ancestors } in &lineage.descent {
        if let [version] = versions.as_slice() {
            text.push_str(&format!("{version} descends from {}\n", ancestors.join(" and ")));
            continue;
        }

        // Siblings share one vector clock, so it is unknown which of them has replaced a given earlier write.
        let siblings = versions.join(" and ");
        for ancestor in ancestors {
            text.push_str(&format!("at least one of {siblings} descends from {ancestor}\n"));
        }
    }

    if !lineage.concurrent.is_empty() {
        text.push_str(&format!("{} are concurrent\n", lineage.concurrent.join(" and ")));
    }
    text
}

/// Returns the dots of the versions on all nodes, each once, ordered by counter.
fn distinct_dots(replicas: &[Replica]) -> Vec<&Dot> {
    let mut dots: Vec<&Dot> = replicas.iter().flat_map(dots_of).collect();
    dots.sort_by_key(|dot| (dot.counter, &dot.actor));
    dots.dedup();
    dots
}

/// Says whether the key's replicas store the same versions. Other nodes are not compared.
fn verdict(nodes: &[Replica]) -> &'static str {
    let replicas: Vec<&Replica> = nodes.iter().filter(|node| node.owner).collect();
    let responded: Vec<&Replica> = replicas.iter().copied().filter(|replica| replica.copy.is_some()).collect();

    let Some(first) = responded.first() else {
        return "no replica responded";
    };

    let is_stored = nodes.iter().any(|node| versions_of(node).next().is_some());
    if !is_stored {
        return "no node that responded stores this key";
    }

    if responded.iter().any(|replica| dots_of(replica) != dots_of(first)) {
        return "the replicas differ; read repair or anti-entropy will fix that";
    }

    if responded.len() < replicas.len() {
        return "the replicas that responded agree";
    }
    "all replicas agree"
}

fn role(replica: &Replica) -> String {
    let role = if replica.owner { "replica" } else { "not a replica" };
    match &replica.copy {
        None => format!("{role}, no response"),
        Some(Local { damaged: true, .. }) => format!("{role}, damaged"),
        Some(Local { hint_for: Some(target), .. }) => format!("{role}, hint for {target}"),
        Some(_) => role.into(),
    }
}

fn versions_of(replica: &Replica) -> impl Iterator<Item = &Version> {
    replica.copy.iter().flat_map(|copy| &copy.versions)
}

fn dots_of(replica: &Replica) -> Vec<&Dot> {
    versions_of(replica).filter_map(|version| version.dot.as_ref()).collect()
}

fn version_with_dot<'a>(replica: &'a Replica, dot: &Dot) -> Option<&'a Version> {
    versions_of(replica).find(|version| version.dot.as_ref() == Some(dot))
}

/// Returns the name of a write for the user, such as `n1@14:03:30.865382`.
fn label(dot: &Dot, lineage: &Lineage) -> String {
    if let Some(known) = lineage.labels.iter().find(|known| known.dot == *dot) {
        return known.label.clone();
    }

    // Releases up to 0.4.0 send no labels.
    let actor = dot.actor.get(..ACTOR_DIGITS).unwrap_or(&dot.actor);
    format!("{}:{}", actor, dot.counter)
}

/// Returns the start of the value, and below it the time of the write, the size and the expiry.
fn version_cell(version: &Version) -> String {
    // A line break in a text would become a new line of the cell.
    let value = match &version.text {
        Some(text) => text.escape_debug().to_string(),
        None => version.shown(),
    };

    let shown: String = value.chars().take(VALUE_CHARS_MAX).collect();
    let ellipsis = if shown.len() < value.len() { "…" } else { "" };
    let size = version.bytes.map(|size| format!(", {}", bytes(size))).unwrap_or_default();
    let expires = version.expires.as_ref().map(|time| format!("\nexpires {time}")).unwrap_or_default();
    format!("{shown}{ellipsis}\n{}{size}{expires}", version.modified)
}

#[cfg(test)]
mod tests {
    use rondo_api::versions::ClockEntry;
    use serde_json::json;

    use super::*;

    fn holding(node: &str, versions: &[(u64, &str)]) -> Replica {
        let dot = |counter| Dot { actor: "0011223344556677".into(), counter };
        let version = |&(counter, text): &(u64, &str)| {
            let dot = json!({"actor": "0011223344556677", "counter": counter});
            serde_json::from_value(json!({"dot": dot, "etag": "e", "deleted": false, "content_type": "", "modified": "noon", "text": text})).unwrap()
        };
        let clock = versions.last().map(|(counter, _)| ClockEntry(dot(*counter))).into_iter().collect();
        let copy = Local {
            found: true,
            owner: true,
            hint_for: None,
            damaged: false,
            etag: None,
            context: None,
            clock,
            versions: versions.iter().map(version).collect(),
        };
        Replica { node: node.into(), owner: true, copy: Some(copy) }
    }

    #[test]
    fn each_node_is_a_column_and_each_version_a_row() {
        let silent = Replica { copy: None, ..holding("n3", &[]) };
        let replicas = [holding("n1", &[(7, "a\nb"), (9, "c")]), holding("n2", &[(7, "a\nb")]), silent];
        let lineage = json!({
            "labels": [{"dot": {"actor": "0011223344556677", "counter": 9}, "label": "n1@9"}],
            "descent": [{"versions": ["n1@7", "n1@9"], "ancestors": ["n2@5"]}],
            "concurrent": ["n1@7", "n1@9"],
        });
        let found = Replicas { replicas: replicas.into(), lineage: serde_json::from_value(lineage).unwrap() };
        let expected = [
            "node          n1       n2          n3",
            "role          replica  replica     replica, no response",
            "vector clock  n1@9     00112233:7  -",
            "version       a\\nb     a\\nb        -",
            "00112233:7    noon     noon",
            "version       c        -           -",
            "n1@9          noon",
            "",
            "at least one of n1@7 and n1@9 descends from n2@5",
            "n1@7 and n1@9 are concurrent",
            "the replicas differ; read repair or anti-entropy will fix that",
        ];
        assert_eq!(side_by_side(&found), expected.join("\n"));
        let replicas = found.replicas;
        assert_eq!(
            (verdict(&replicas[1..]), verdict(&replicas[..1])),
            ("the replicas that responded agree", "all replicas agree")
        );
    }

    #[test]
    fn replicas_do_not_agree_on_a_key_that_none_of_them_stores() {
        assert_eq!(verdict(&[holding("n1", &[]), holding("n2", &[])]), "no node that responded stores this key");
    }

    #[test]
    fn a_long_value_is_cut() {
        let replica = holding("n1", &[(1, &"x".repeat(50))]);
        assert_eq!(version_cell(versions_of(&replica).next().unwrap()), "x".repeat(VALUE_CHARS_MAX) + "…\nnoon");
    }
}
