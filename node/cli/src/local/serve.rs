//! `rondo server`: loads the settings, and runs a node until it is stopped.

use std::io::{ErrorKind, Read};
use std::time::Duration;

use rondo_config::{Flag, Loaded, Sources, memory_bytes};
use rustix::process::{Signal, getpid, kill_process};

use crate::RunServer;
use crate::arguments::ServerArgs;
use crate::terminal::failure::Failure;
use crate::terminal::output::say;

/// How long a node may drain after its parent has exited.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(3);

pub(crate) fn run(args: &ServerArgs, server: RunServer) -> Result<(), Failure> {
    let settings = load_settings(args)?.settings;
    settings.check_memory(memory_bytes()).map_err(|error| Failure::Failed(error.to_string()))?;

    if args.exit_with_parent {
        std::thread::spawn(exit_with_parent);
    }

    server(settings).map_err(|error| Failure::Failed(error.to_string()))
}

/// Loads the settings from the flags, the environment and the configuration file.
pub(super) fn load_settings(args: &ServerArgs) -> Result<Loaded, Failure> {
    let environment = std::env::vars_os().filter_map(|(name, value)| {
        let name = name.into_string().ok()?;
        Some((name, value.to_string_lossy().into_owned()))
    });
    let sources = Sources {
        file: args.config.clone(),
        environment: environment.collect(),
        flags: flags(args),
        memory_bytes: Some(memory_bytes()),
    };

    let loaded = sources.load().map_err(|errors| Failure::Failed(errors.to_string()))?;
    for notice in &loaded.notices {
        say(&format!("rondo: {notice}"));
    }
    Ok(loaded)
}

/// Returns the flags that were given, each under the name of its setting.
fn flags(args: &ServerArgs) -> Vec<Flag> {
    let insecure = args.insecure.then(|| "true".to_string());
    let all_flags = [
        ("name", &args.name),
        ("data_dir", &args.data_dir),
        ("client_addr", &args.client_addr),
        ("peer_addr", &args.peer_addr),
        ("advertise", &args.advertise),
        ("advertise_client", &args.advertise_client),
        ("seeds", &args.seeds),
        ("bootstrap_expect", &args.bootstrap_expect),
        ("region", &args.region),
        ("zone", &args.zone),
        ("weight", &args.weight),
        ("cluster_secret_file", &args.cluster_secret_file),
        ("tls_cert_file", &args.tls_cert_file),
        ("tls_key_file", &args.tls_key_file),
        ("tls_ca_file", &args.tls_ca_file),
        ("insecure", &insecure),
        ("cors_origins", &args.cors_origins),
    ];

    let mut given = Vec::new();
    for (key, value) in all_flags {
        if let Some(value) = value {
            given.push(Flag { key, value: value.clone() });
        }
    }
    given
}

/// Stops this process once its parent has exited. `rondo dev` relies on this to leave no nodes behind.
fn exit_with_parent() {
    // The parent holds the other end of stdin, so stdin closes when the parent exits, even after a SIGKILL.
    wait_until_stdin_closes();

    // The first signal starts a drain, and the second ends the process at once.
    for _ in 0..2 {
        let _ = kill_process(getpid(), Signal::TERM);
        std::thread::sleep(DRAIN_TIMEOUT);
    }
    std::process::exit(1);
}

fn wait_until_stdin_closes() {
    let mut byte = [0];
    loop {
        match std::io::stdin().read(&mut byte) {
            Ok(0) => return,
            Err(e) if e.kind() != ErrorKind::Interrupted => return,
            _ => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use clap::Parser;

    #[derive(Parser)]
    struct Line {
        #[command(flatten)]
        server: ServerArgs,
    }

    #[test]
    fn every_flag_is_a_setting() {
        let line = "rondo --name a --data-dir d --client-addr 127.0.0.1:1 --peer-addr 127.0.0.1:2 --advertise h:1 \
                    --advertise-client h:2 --seeds h:3,h:4 --bootstrap-expect 3 --region r --zone z --weight 2 \
                    --cluster-secret-file s --insecure";
        let flags = flags(&Line::parse_from(line.split_whitespace()).server);
        assert_eq!(flags.len(), 13);
        let settings = Sources { flags, ..Sources::default() }.load().unwrap().settings;
        assert_eq!((settings.name.as_str(), settings.seeds.len(), settings.weight), ("a", 2, 2));
        assert!(settings.insecure);
        let none: Vec<Flag> = super::flags(&ServerArgs::default());
        assert!(none.is_empty());
    }
}
