//! Packages, containers, Kubernetes and monitoring.

mod containers;
mod helm;
mod hosts;
mod kubernetes;
mod kubernetes_runbook;
mod manifests;
mod monitoring;
mod package;
mod training;
