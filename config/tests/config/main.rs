//! Tests of the settings.

mod layers;
mod tuning;
