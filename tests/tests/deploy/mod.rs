//! Containers, Kubernetes and monitoring.

mod containers;
mod helm;
mod kubernetes;
mod kubernetes_runbook;
mod manifests;
mod monitoring;
