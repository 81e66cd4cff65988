//! Combines the layers of the configuration: defaults < file < environment < flags.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::path::PathBuf;

use serde_json::Value;

use crate::error::{ConfigError, ConfigErrors};
use crate::settings::Settings;
use crate::{environment, file, schema, spelling};

/// Settings of earlier releases that have no effect any more, each with the reason. They stay valid.
const RETIRED: [(&str, &str); 1] = [("storage.open_tables", "all tables stay open")];

/// Where a value was set.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Origin {
    /// The value is the default.
    Default,
    /// The value is the default for a node that may use only this many bytes of memory.
    Memory(u64),
    /// The configuration file.
    File {
        /// The path as given.
        path: PathBuf,
        /// Line number, counted from 1.
        line: usize,
    },
    /// The environment variable with this name.
    Environment(String),
    /// The flag with this name, without the dashes.
    Flag(String),
}

impl fmt::Display for Origin {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Default => f.write_str("default"),
            Self::Memory(bytes) => write!(f, "default for {} MiB of memory", bytes >> 20),
            Self::File { path, line } => write!(f, "{}:{line}", path.display()),
            Self::Environment(variable) => f.write_str(variable),
            Self::Flag(flag) => write!(f, "--{flag}"),
        }
    }
}

/// A flag that was given on the command line.
#[derive(Clone, Debug)]
pub struct Flag {
    /// The setting that the flag sets, such as `data_dir`.
    pub key: &'static str,
    /// The value as typed.
    pub value: String,
}

/// The sources of the settings.
#[derive(Clone, Debug, Default)]
pub struct Sources {
    /// The configuration file, if there is one.
    pub file: Option<PathBuf>,
    /// Environment variables. Those without the prefix `RONDO_` are ignored. An empty value counts as not set.
    pub environment: Vec<(String, String)>,
    /// The flags that were given.
    pub flags: Vec<Flag>,
    /// Memory that the node may use. `None` stands for enough memory for the full defaults.
    pub memory_bytes: Option<u64>,
}

/// Valid settings, and where each of them was set (F3).
#[derive(Debug)]
pub struct Loaded {
    /// The settings.
    pub settings: Settings,
    /// A line for the user about each retired setting that was given, and each that weakens a guarantee.
    pub notices: Vec<String>,
    origins: BTreeMap<String, Origin>,
}

/// A row of `rondo config show`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Row {
    /// Path of the setting.
    pub key: String,
    /// The value as JSON, or `null` if the setting has no value and no default.
    pub value: Value,
    /// Where the value was set.
    pub origin: Origin,
}

impl Loaded {
    /// Returns all settings with their values and origins. The settings without a section come first.
    pub fn rows(&self) -> Vec<Row> {
        let tree = serde_json::to_value(&self.settings).expect("settings are maps of plain values");
        let origin = |key: &str| self.origins.get(key).cloned().unwrap_or(Origin::Default);
        let row = |(key, value): (String, Value)| Row { origin: origin(&key), key, value };
        let mut rows: Vec<Row> = schema::leaves(&tree).into_iter().map(row).collect();
        rows.sort_by_key(|row| row.key.contains('.'));
        rows
    }
}

impl Sources {
    /// Combines the sources. Returns either valid settings or all errors (F2).
    pub fn load(&self) -> Result<Loaded, ConfigErrors> {
        let mut layers = Layers::new(self.memory_bytes);
        if let Some(path) = &self.file {
            layers.add_file(path.to_str().map_or(path, |path| spelling::typed_path(path).as_ref()));
        }
        for (variable, value) in &self.environment {
            let path = environment::path(variable, value).filter(|_| !rondo_text::trim(value).is_empty());
            if let Some(path) = path {
                layers.add_text(&path, value, Origin::Environment(variable.clone()));
            }
        }
        for flag in &self.flags {
            layers.add_text(flag.key, &flag.value, Origin::Flag(flag.key.replace('_', "-")));
        }

        let mut loaded = layers.finish()?;
        let has_default_cache = matches!(loaded.origins.get("storage.cache_bytes"), None | Some(Origin::Memory(_)));
        if let Some(memory) = self.memory_bytes.filter(|_| has_default_cache) {
            loaded.settings.fit_block_cache(memory);
        }
        Ok(loaded)
    }
}

/// The values set so far. At any time they can be converted to [`Settings`].
struct Layers {
    schema: BTreeMap<String, Value>,
    values: BTreeMap<String, Value>,
    origins: BTreeMap<String, Origin>,
    errors: Vec<ConfigError>,
    notices: Vec<String>,
}

impl Layers {
    fn new(memory_bytes: Option<u64>) -> Self {
        let schema = schema::defaults(&Settings::default());
        let mut layers =
            Self { values: schema.clone(), schema, origins: BTreeMap::new(), errors: Vec::new(), notices: Vec::new() };
        for (path, value) in
            memory_bytes.map(|bytes| schema::defaults(&Settings::sized_for(bytes))).into_iter().flatten()
        {
            if layers.values[&path] != value {
                layers.origins.insert(path.clone(), Origin::Memory(memory_bytes.unwrap_or_default()));
                layers.values.insert(path, value);
            }
        }
        layers
    }

    fn add_file(&mut self, path: &std::path::Path) {
        let entries = match file::read(path) {
            Ok(entries) => entries,
            Err(error) => return self.errors.push(error),
        };
        let mut written: BTreeSet<String> = entries.iter().map(|entry| entry.path.clone()).collect();
        for mut entry in entries {
            // A second spelling of the same setting stays unknown, so that neither is ignored.
            let usual = entry.path.to_ascii_lowercase().replace('-', "_");
            let is_known = self.schema.contains_key(&usual) || schema::is_section(&self.schema, &usual);
            if is_known && written.insert(usual.clone()) {
                entry.path = usual;
            }
            let origin = Origin::File { path: path.into(), line: entry.line };
            match entry.value {
                Some(value) if self.is_known(&entry.path, &value.to_string(), &origin) => match value {
                    Value::String(text) => self.add_text(&entry.path, &text, origin),
                    value => self.add(&entry.path, &[value], origin),
                },
                None if !schema::is_section(&self.schema, &entry.path) => self.unknown(&entry.path, origin),
                _ => {}
            }
        }
    }

    /// Sets a value from a text. The setting decides which type the text is converted to.
    fn add_text(&mut self, path: &str, text: &str, origin: Origin) {
        if !self.is_known(path, text, &origin) {
            return;
        }
        if self.schema[path].is_array() {
            let items = text.split(',').map(str::trim).filter(|item| !item.is_empty());
            return self.add(path, &[items.collect()], origin);
        }
        self.add(path, &spelling::meanings(path, text), origin);
    }

    fn is_known(&mut self, path: &str, value: &str, origin: &Origin) -> bool {
        let known = self.schema.contains_key(path);
        if let Some((_, why)) = RETIRED.iter().find(|(retired, _)| *retired == path) {
            self.notices.push(format!("{origin}: {path} no longer has any effect and can be removed: {why}"));
        } else if !known && schema::is_section(&self.schema, path) {
            self.invalid(path, value, "this is a section with settings of its own".into(), origin.clone());
        } else if !known {
            self.unknown(path, origin.clone());
        }
        known
    }

    fn invalid(&mut self, path: &str, value: &str, allowed: String, origin: Origin) {
        let value = value.chars().take(100).collect();
        self.errors.push(ConfigError::Invalid { origin, key: path.into(), value, allowed });
    }

    fn unknown(&mut self, path: &str, origin: Origin) {
        let suggestion = schema::nearest(&self.schema, path);
        self.errors.push(ConfigError::Unknown { origin, key: path.into(), suggestion });
    }

    /// Sets a value to the first candidate that the setting accepts. Values are set one by one, so that an error can
    /// only come from this value.
    fn add(&mut self, path: &str, candidates: &[Value], origin: Origin) {
        let before = self.values[path].clone();
        let mut refused = String::new();
        for candidate in candidates {
            self.values.insert(path.into(), candidate.clone());
            match schema::settings(&self.values) {
                Ok(_) => return drop(self.origins.insert(path.into(), origin)),
                Err(error) => refused = schema::allowed(&error.to_string()) + spelling::units(path),
            }
        }
        self.values.insert(path.into(), before);
        self.invalid(path, &candidates[0].to_string(), refused, origin);
    }

    fn finish(mut self) -> Result<Loaded, ConfigErrors> {
        let settings = schema::settings(&self.values).expect("every value was checked when it was set");
        for setting in settings.validate() {
            let origin = self.origins.get(&setting.key).cloned().unwrap_or(Origin::Default);
            let value = self.values.get(&setting.key).map(ToString::to_string).unwrap_or_default();
            self.invalid(&setting.key, &value, setting.allowed, origin);
        }
        if self.errors.is_empty() {
            self.notices.extend(crate::timing::notices(&settings));
            Ok(Loaded { settings, notices: self.notices, origins: self.origins })
        } else {
            Err(ConfigErrors(self.errors))
        }
    }
}
