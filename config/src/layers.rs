//! Combines the layers of the configuration into [`Settings`]: defaults, then the file, the environment and the flags.
//!
//! The command line collects the [`Sources`] and calls [`Sources::load`]. Loading starts with the default of every
//! setting, in a flat map from paths to JSON values, and overwrites one value at a time while recording where it was
//! set. An error does not stop the loading, so that all errors can be reported together (invariant F2 in `lib.rs`).
//!
//! A *path* is a setting's name with its section, such as `storage.cache_bytes`. Some defaults depend on the node's
//! memory, and form a layer of their own below the file.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::path::{Path, PathBuf};

use serde_json::Value;

use crate::error::{ConfigError, ConfigErrors};
use crate::schema::FlatSettings;
use crate::settings::Settings;
use crate::{environment, file, schema, spelling};

/// Settings of earlier releases that have no effect any more, each with the reason. They stay valid.
const RETIRED: [(&str, &str); 1] = [("storage.open_tables", "all tables stay open")];
/// An error shows at most this many characters of a value.
const SHOWN_CHARS_MAX: usize = 100;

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

/// Valid settings, and where each of them was set.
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
        let mut rows = Vec::new();
        for (key, value) in schema::flatten(&self.settings) {
            let origin = self.origins.get(&key).cloned().unwrap_or(Origin::Default);
            rows.push(Row { key, value, origin });
        }

        // The sort is stable, so both groups stay in alphabetical order.
        rows.sort_by_key(|row| row.key.contains('.'));
        rows
    }
}

impl Sources {
    /// Combines the sources. Returns either valid settings or all errors.
    pub fn load(&self) -> Result<Loaded, ConfigErrors> {
        let mut layers = Layers::with_defaults();
        if let Some(memory_bytes) = self.memory_bytes {
            layers.add_defaults_for_memory(memory_bytes);
        }

        if let Some(path) = &self.file {
            // `typed_path` removes a stray line ending from the file's name.
            match path.to_str() {
                Some(text) => layers.add_file(Path::new(spelling::typed_path(text))),
                None => layers.add_file(path),
            }
        }

        for (variable, value) in &self.environment {
            let is_set = !rondo_text::trim(value).is_empty();
            if is_set && let Some(path) = environment::path(variable, value) {
                layers.add_text(&path, value, Origin::Environment(variable.clone()));
            }
        }

        for flag in &self.flags {
            let origin = Origin::Flag(flag.key.replace('_', "-"));
            layers.add_text(flag.key, &flag.value, origin);
        }

        let mut loaded = layers.finish()?;

        // The default block cache shrinks to make room for other settings. A size that the operator has set does not.
        let has_default_cache = matches!(loaded.origins.get("storage.cache_bytes"), None | Some(Origin::Memory(_)));
        if has_default_cache && let Some(memory_bytes) = self.memory_bytes {
            loaded.settings.fit_block_cache(memory_bytes);
        }
        Ok(loaded)
    }
}

/// The result of the layers that have been added so far.
struct Layers {
    /// The defaults, which show which settings exist and which of them are lists.
    schema: FlatSettings,
    /// The current values. They can always be converted to [`Settings`], because a value of the wrong type is undone.
    values: FlatSettings,
    /// Where each value was set. A setting that still has its plain default has no entry.
    origins: BTreeMap<String, Origin>,
    errors: Vec<ConfigError>,
    notices: Vec<String>,
}

impl Layers {
    fn with_defaults() -> Self {
        let schema = schema::flatten(&Settings::default());
        Self { values: schema.clone(), schema, origins: BTreeMap::new(), errors: Vec::new(), notices: Vec::new() }
    }

    /// Replaces the defaults that are different for a node with this much memory.
    fn add_defaults_for_memory(&mut self, memory_bytes: u64) {
        for (path, value) in schema::flatten(&Settings::sized_for(memory_bytes)) {
            if self.values[&path] != value {
                self.origins.insert(path.clone(), Origin::Memory(memory_bytes));
                self.values.insert(path, value);
            }
        }
    }

    fn add_file(&mut self, file: &Path) {
        let entries = match file::read(file) {
            Ok(entries) => entries,
            Err(error) => {
                self.errors.push(error);
                return;
            }
        };

        let mut paths_in_file: BTreeSet<String> = entries.iter().map(|entry| entry.path.clone()).collect();
        for mut entry in entries {
            // `Data-Dir` is accepted for `data_dir`. But if the file has both, `Data-Dir` keeps its spelling and is
            // reported as unknown, so that neither value silently overrides the other.
            let canonical = entry.path.to_ascii_lowercase().replace('-', "_");
            let exists = self.schema.contains_key(&canonical) || schema::is_section(&self.schema, &canonical);
            if exists && !paths_in_file.contains(&canonical) {
                paths_in_file.insert(canonical.clone());
                entry.path = canonical;
            }

            let origin = Origin::File { path: file.into(), line: entry.line };
            self.add_file_entry(&entry.path, entry.value, origin);
        }
    }

    /// Adds one entry of the file. `value` is `None` for a section without keys.
    fn add_file_entry(&mut self, path: &str, value: Option<Value>, origin: Origin) {
        let Some(value) = value else {
            if !schema::is_section(&self.schema, path) {
                self.report_unknown(path, origin);
            }
            return;
        };
        if !self.check_key(path, &value.to_string(), &origin) {
            return;
        }

        match value {
            // A string is interpreted like the text of a variable, so that the file can say `"64MiB"` too.
            Value::String(text) => self.add_text(path, &text, origin),
            value => self.set_first_accepted(path, &[value], origin),
        }
    }

    /// Sets a value from an untyped text, such as a variable or a flag.
    ///
    /// Each value that the text could mean is a *candidate*: `1` could be a string, `true` or a number. The setting
    /// gets the first candidate that fits its type.
    fn add_text(&mut self, path: &str, text: &str, origin: Origin) {
        if !self.check_key(path, text, &origin) {
            return;
        }

        if self.schema[path].is_array() {
            let list: Value = text.split(',').map(str::trim).filter(|item| !item.is_empty()).collect();
            self.set_first_accepted(path, &[list], origin);
        } else {
            self.set_first_accepted(path, &spelling::candidate_values(path, text), origin);
        }
    }

    /// Returns whether `path` is a setting. If it is not, this records an error, or a notice if the setting is retired.
    fn check_key(&mut self, path: &str, value: &str, origin: &Origin) -> bool {
        if self.schema.contains_key(path) {
            return true;
        }

        if let Some((_, why)) = RETIRED.iter().find(|(retired, _)| *retired == path) {
            self.notices.push(format!("{origin}: {path} no longer has any effect and can be removed: {why}"));
        } else if schema::is_section(&self.schema, path) {
            self.report_invalid(path, value, "this is a section with settings of its own".into(), origin.clone());
        } else {
            self.report_unknown(path, origin.clone());
        }
        false
    }

    fn report_invalid(&mut self, path: &str, value: &str, allowed: String, origin: Origin) {
        let value = value.chars().take(SHOWN_CHARS_MAX).collect();
        self.errors.push(ConfigError::Invalid { origin, key: path.into(), value, allowed });
    }

    fn report_unknown(&mut self, path: &str, origin: Origin) {
        let suggestion = schema::suggest_key(&self.schema, path);
        self.errors.push(ConfigError::Unknown { origin, key: path.into(), suggestion });
    }

    /// Sets a setting to the first candidate that it accepts, or records an error if it accepts none.
    ///
    /// A candidate is tested by converting all values to [`Settings`]. The other values have passed this test already,
    /// so an error can only come from the candidate.
    fn set_first_accepted(&mut self, path: &str, candidates: &[Value], origin: Origin) {
        let previous = self.values[path].clone();

        let mut allowed = String::new();
        for candidate in candidates {
            self.values.insert(path.into(), candidate.clone());
            match schema::unflatten(&self.values) {
                Ok(_) => {
                    self.origins.insert(path.into(), origin);
                    return;
                }
                Err(error) => allowed = schema::describe_allowed(&error.to_string()) + spelling::units_hint(path),
            }
        }

        self.values.insert(path.into(), previous);
        self.report_invalid(path, &candidates[0].to_string(), allowed, origin);
    }

    /// Checks the ranges of the final values and the rules between them. Returns the settings, or all errors so far.
    fn finish(mut self) -> Result<Loaded, ConfigErrors> {
        let settings = schema::unflatten(&self.values).expect("every value was checked when it was set");

        for invalid in settings.validate() {
            let origin = self.origins.get(&invalid.key).cloned().unwrap_or(Origin::Default);
            let value = self.values.get(&invalid.key).map(ToString::to_string).unwrap_or_default();
            self.report_invalid(&invalid.key, &value, invalid.allowed, origin);
        }
        if !self.errors.is_empty() {
            return Err(ConfigErrors(self.errors));
        }

        // Warn about timeouts that are valid, but weaken a guarantee.
        self.notices.extend(crate::timing::notices(&settings));
        Ok(Loaded { settings, notices: self.notices, origins: self.origins })
    }
}
