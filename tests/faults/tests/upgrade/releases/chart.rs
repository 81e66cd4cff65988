//! The values of the Helm chart keep their names, types and defaults, and the values file of a release still renders.

use std::fs;
use std::process::Command;

use rondo_tests::manifest::documents;
use rondo_tests::workspace;
use serde_json::Value;

use super::fixture::{folder, releases};
use super::interface::{Facts, fields, members};

pub(super) const CHART: &str = "config/helm/rondo";
/// What the optional parts need, and examples for the values that are empty by default.
const FILLED: &str = "ingress.hosts={rondo.example},buckets.locks.mode=linearizable,tokens.app.scopes={read,write}";

/// `read` returns a file of the chart, or nothing if the release lacks it.
pub(super) fn facts(read: impl Fn(&str) -> String) -> Facts {
    let [values, schema]: [Value; 2] =
        ["values.yaml", "values.schema.json"].map(|name| serde_yaml_ng::from_str(&read(name)).unwrap());
    let mut facts = fields("chart ", &values).into_iter().map(|(path, _)| path).collect();
    defaults("chart ", &values, &mut facts);
    types("chart ", &schema, &mut facts);
    facts
}

fn defaults(path: &str, values: &Value, facts: &mut Facts) {
    for (name, value) in members(values) {
        facts.extend(members(value).next().is_none().then(|| format!("{path}.{name} defaults to {value}")));
        defaults(&format!("{path}.{name}"), value, facts);
    }
}

/// Each type and each word is a fact of its own, so a value may come to take more of them.
fn types(path: &str, schema: &Value, facts: &mut Facts) {
    for (word, inner) in members(schema) {
        match word.as_str() {
            "type" | "enum" => {
                let all = inner.as_array().map_or(std::slice::from_ref(inner), Vec::as_slice);
                facts.extend(all.iter().map(|one| format!("{} takes {word} {one}", path.trim_end())));
            }
            "properties" => members(inner).for_each(|(name, field)| types(&format!("{path}.{name}"), field, facts)),
            "items" | "additionalProperties" => types(&format!("{path}[]"), inner, facts),
            _ => {}
        }
    }
}

/// The kinds of the objects that the present chart makes of these values.
fn rendered_kinds(values: &str, flags: &[&str]) -> Vec<String> {
    let file = tempfile::NamedTempFile::new().unwrap();
    fs::write(&file, values).unwrap();
    let mut helm = Command::new("helm");
    helm.args(["template", "rondo", CHART, "--values"]).arg(file.path()).args(flags);
    let output = helm.current_dir(workspace()).output().unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    let objects = documents(&String::from_utf8(output.stdout).unwrap(), "rendered");
    objects.iter().filter_map(|object| Some(object["kind"].as_str()?.into())).collect()
}

#[test]
#[cfg_attr(not(has = "helm"), ignore = "needs helm")]
fn the_values_of_a_release_render_as_they_are_and_with_every_part_enabled() {
    let files: Vec<_> =
        releases().filter_map(|name| fs::read_to_string(folder(&name).join("values.yaml")).ok()).collect();
    assert!(!files.is_empty());
    for values in files {
        let plain = rendered_kinds(&values, &[]);
        let full = rendered_kinds(&values.replace(": false", ": true"), &["--set", FILLED]);
        let has = |kind: &str| [&plain, &full].map(|kinds| kinds.iter().any(|one| one == kind));
        for kind in ["StatefulSet", "Service", "NetworkPolicy", "PodDisruptionBudget", "CronJob"] {
            assert_eq!(has(kind), [true, true], "{kind}");
        }
        for kind in ["HorizontalPodAutoscaler", "Certificate", "Ingress", "ServiceMonitor"] {
            assert_eq!(has(kind), [false, true], "{kind}");
        }
    }
}
