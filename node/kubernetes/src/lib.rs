//! What a node needs in a pod (`docs/guides/kubernetes.md`): a client of the [`ApiServer`], and the rule by which the members follow
//! their StatefulSet ([`Scaling`]).
//!
//! SIGTERM is the same for a restart, an eviction, a deleted StatefulSet and a set with fewer replicas. Only in the last case
//! will no pod use the volume again, so that the node has to give its data to the others. Every doubt is a reason to stay.

mod api_server;
mod autoscaler;
mod error;
mod helm;
mod pod;
mod rollout;
mod scaling;
mod stateful_set;
mod volumes;

pub use api_server::{ApiServer, Kind};
pub use autoscaler::{Autoscaler, Resize};
pub use error::KubernetesError;
pub use helm::{peer_tls, prepare_release};
pub use pod::Pod;
pub use scaling::{Member, Scaling, Step};
pub use stateful_set::{ScaleDown, StatefulSet, StayReason};
pub use volumes::{VolumeSize, resize_volumes};
