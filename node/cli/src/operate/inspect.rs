//! `rondo inspect`: what each node holds of a key, side by side.

use clap::Args;
use rondo_api::versions::{self, Descent, Dot, Lineage, Local, Replicas};
use rondo_client::encoded;
use serde::Deserialize;
use serde_json::value::RawValue;

use crate::arguments::Target;
use crate::connection::client::fetch;
use crate::terminal::failure::Failure;
use crate::terminal::output::{Output, bytes, compact, print, print_exact, table_as_named};

/// Maximum number of characters of a value in the table.
const VALUE_CHARS_MAX: usize = 30;
/// The number of hex digits that are shown of an actor.
const ACTOR_DIGITS: usize = 8;

/// `rondo inspect`.
#[derive(Clone, Debug, Args)]
pub(crate) struct InspectArgs {
    /// The bucket and the key
    #[arg(value_name = "BUCKET/KEY", value_parser = name)]
    name: (String, String),
    #[command(flatten)]
    target: Target,
}

type Replica = versions::Replica<Version>;

#[derive(Deserialize)]
struct Unread {
    replicas: Box<RawValue>,
}

/// What tables show of a version. Only one on a disk has a dot, and a tombstone has no size.
#[derive(Deserialize)]
pub(crate) struct Version {
    dot: Option<Dot>,
    pub(crate) etag: String,
    pub(crate) modified: String,
    pub(crate) bytes: Option<u64>,
    expires: Option<String>,
    value: Option<Box<RawValue>>,
    text: Option<String>,
    base64: Option<String>,
}

impl Version {
    /// The value, with all digits of its numbers.
    pub(crate) fn shown(&self) -> String {
        match self {
            Self { text: Some(text), .. } => text.clone(),
            Self { base64: Some(_), .. } => "(binary)".into(),
            Self { bytes: None, .. } => "(deleted)".into(),
            Self { value, .. } => compact(value.as_deref().unwrap_or(RawValue::NULL)),
        }
    }
}

fn name(text: &str) -> Result<(String, String), String> {
    let (bucket, key) = text.split_once('/').ok_or("expected BUCKET/KEY")?;
    Ok((bucket.into(), key.into()))
}

pub(crate) async fn run(args: &InspectArgs) -> Result<(), Failure> {
    let path = format!("/v1/replicas/{}/{}", encoded(&args.name.0), encoded(&args.name.1));
    let answer = fetch(&args.target.endpoint, &path).await?;
    match args.target.output {
        Output::Table => print(&side_by_side(&answer.json::<Replicas<Version>>()?)),
        Output::Json => print_exact(&answer.json::<Unread>()?.replicas),
    }
}

/// A column for each node. A version has one row, so a node that lacks it shows as a gap.
fn side_by_side(Replicas { replicas, lineage }: &Replicas<Version>) -> String {
    let row = |title: &str, cell: &dyn Fn(&Replica) -> Option<String>| -> Vec<String> {
        let cells = replicas.iter().map(|replica| cell(replica).unwrap_or_else(|| "-".into()));
        [title.to_owned()].into_iter().chain(cells).collect()
    };
    let clock = |copy: &Local<Version>| {
        let mut entries: Vec<String> = copy.clock.iter().map(|entry| label(&entry.0, lineage)).collect();
        entries.sort();
        entries.into_iter().reduce(|all, entry| format!("{all}\n{entry}"))
    };
    let mut rows = vec![row("role", &|one| Some(role(one))), row("vector clock", &|one| clock(one.copy.as_ref()?))];
    for dot in dots(replicas) {
        let held = |replica: &Replica| versions(replica).find(|version| version.dot.as_ref() == Some(dot)).map(text);
        rows.push(row(&format!("version\n{}", label(dot, lineage)), &held));
    }
    let header = row("node", &|replica| Some(replica.node.clone()));
    format!("{}\n\n{}{}", table_as_named(header, &rows), relations(lineage), verdict(replicas))
}

/// Says which version descends from which, with a line for each relation.
fn relations(lineage: &Lineage) -> String {
    let descent = lineage.descent.iter().flat_map(|Descent { versions, ancestors }| match &versions[..] {
        [version] => vec![format!("{version} descends from {}\n", ancestors.join(" and "))],
        // Siblings share one vector clock, which does not tell which of them has seen an earlier write.
        siblings => {
            let siblings = siblings.join(" and ");
            ancestors.iter().map(|ancestor| format!("at least one of {siblings} descends from {ancestor}\n")).collect()
        }
    });
    let concurrent = Some(&lineage.concurrent).filter(|versions| !versions.is_empty());
    descent.chain(concurrent.map(|versions| format!("{} are concurrent\n", versions.join(" and ")))).collect()
}

/// The dots of all versions, each of them once.
fn dots(replicas: &[Replica]) -> Vec<&Dot> {
    let mut dots: Vec<&Dot> = replicas.iter().flat_map(versions).flat_map(|version| &version.dot).collect();
    dots.sort_by_key(|dot| (dot.counter, &dot.actor));
    dots.dedup();
    dots
}

fn verdict(replicas: &[Replica]) -> &'static str {
    let owners = || replicas.iter().filter(|replica| replica.owner);
    let answered = owners().filter(|owner| owner.copy.is_some());
    let held: Vec<Vec<&Dot>> =
        answered.map(|owner| versions(owner).flat_map(|version| &version.dot).collect()).collect();
    match held.len() {
        0 => "no replica responded",
        _ if replicas.iter().flat_map(versions).next().is_none() => "no node that responded stores this key",
        _ if held.iter().any(|dots| *dots != held[0]) => {
            "the replicas differ; read repair or anti-entropy will fix that"
        }
        answers if answers < owners().count() => "the replicas that responded agree",
        _ => "all replicas agree",
    }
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

fn versions(replica: &Replica) -> impl Iterator<Item = &Version> {
    replica.copy.iter().flat_map(|copy| &copy.versions)
}

/// Releases up to 0.4.0 send no labels.
fn label(dot: &Dot, lineage: &Lineage) -> String {
    let bare = || format!("{}:{}", dot.actor.get(..ACTOR_DIGITS).unwrap_or(&dot.actor), dot.counter);
    lineage.labels.iter().find(|known| known.dot == *dot).map_or_else(bare, |known| known.label.clone())
}

fn text(version: &Version) -> String {
    let value = version.text.as_ref().map_or_else(|| version.shown(), |text| text.escape_debug().to_string());
    let shown: String = value.chars().take(VALUE_CHARS_MAX).collect();
    let dots = if shown.len() < value.len() { "…" } else { "" };
    let size = version.bytes.map(|size| format!(", {}", bytes(size))).unwrap_or_default();
    let expires = version.expires.as_ref().map(|time| format!("\nexpires {time}")).unwrap_or_default();
    format!("{shown}{dots}\n{}{size}{expires}", version.modified)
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
        assert_eq!(text(versions(&replica).next().unwrap()), "x".repeat(VALUE_CHARS_MAX) + "…\nnoon");
    }
}
