//! `rondo config show | check | secret`: shows or checks a node's settings without starting it, or creates a cluster
//! secret.

use rondo_config::{Loaded, Row};
use serde_json::{Value, json};

use super::{secret, serve};
use crate::arguments::{ConfigCommand, ServerArgs};
use crate::on_one_thread;
use crate::operate::cluster;
use crate::terminal::failure::Failure;
use crate::terminal::output::{Output, print, print_json, table};

pub(crate) fn run(command: &ConfigCommand) -> Result<(), Failure> {
    match command {
        ConfigCommand::Show { cluster: true, endpoint, output, .. } => {
            on_one_thread(cluster::settings(endpoint, *output))
        }
        ConfigCommand::Show { server, output, .. } => show(&serve::load_settings(server)?, *output),
        ConfigCommand::Check { server } => check(server),
        ConfigCommand::Secret { file } => secret::create_if_missing(file),
    }
}

/// Prints each setting with its value and the source of that value.
fn show(loaded: &Loaded, output: Output) -> Result<(), Failure> {
    let settings = loaded.rows();
    match output {
        Output::Table => print(&table(&["setting", "value", "set by"], &table_rows(&settings))),
        Output::Json => {
            let to_json = |row: &Row| json!({"key": row.key, "value": row.value, "origin": row.origin.to_string()});
            print_json(&Value::Array(settings.iter().map(to_json).collect()))
        }
    }
}

fn table_rows(settings: &[Row]) -> Vec<Vec<String>> {
    let mut rows = Vec::new();
    for setting in settings {
        let value = if setting.value.is_null() { "-".into() } else { setting.value.to_string() };
        rows.push(vec![setting.key.clone(), value, setting.origin.to_string()]);
    }
    rows
}

fn check(server: &ServerArgs) -> Result<(), Failure> {
    let loaded = serve::load_settings(server)?;

    // An invalid secret file would also keep the node from starting.
    loaded.settings.check_secrets().map_err(|error| Failure::Failed(error.to_string()))?;

    print("the settings are valid")
}

#[cfg(test)]
mod tests {
    use super::*;
    use rondo_config::Origin;

    #[test]
    fn a_setting_without_a_value_is_a_dash() {
        let row = |value| Row { key: "zone".into(), value, origin: Origin::Environment("RONDO_ZONE".into()) };
        assert_eq!(table_rows(&[row(json!("a"))]), [["zone", "\"a\"", "RONDO_ZONE"]]);
        assert_eq!(table_rows(&[row(Value::Null)])[0][1], "-");
    }
}
