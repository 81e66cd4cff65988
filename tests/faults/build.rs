//! Tells the tests what this machine has.

#[path = "../has.rs"]
mod has;

fn main() {
    has::tell_cargo();
}
