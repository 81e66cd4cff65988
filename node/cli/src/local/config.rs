//! `rondo config show | check | secret`.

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
        ConfigCommand::Show { server, output, .. } => show(&serve::load(server)?, *output),
        ConfigCommand::Check { server } => check(server),
        ConfigCommand::Secret { file } => secret::make(file),
    }
}

fn show(loaded: &Loaded, output: Output) -> Result<(), Failure> {
    let rows = loaded.rows();
    match output {
        Output::Table => print(&table(&["setting", "value", "set by"], &cells(&rows))),
        Output::Json => {
            let item = |row: &Row| json!({"key": row.key, "value": row.value, "origin": row.origin.to_string()});
            print_json(&Value::Array(rows.iter().map(item).collect()))
        }
    }
}

fn cells(rows: &[Row]) -> Vec<Vec<String>> {
    let shown = |value: &Value| if value.is_null() { "-".into() } else { value.to_string() };
    rows.iter().map(|row| vec![row.key.clone(), shown(&row.value), row.origin.to_string()]).collect()
}

/// Also reads the files with secrets, because a node does not start with a bad one.
fn check(server: &ServerArgs) -> Result<(), Failure> {
    let loaded = serve::load(server)?;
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
        assert_eq!(cells(&[row(json!("a"))]), [["zone", "\"a\"", "RONDO_ZONE"]]);
        assert_eq!(cells(&[row(Value::Null)])[0][1], "-");
    }
}
