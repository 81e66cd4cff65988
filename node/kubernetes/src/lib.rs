//! The Kubernetes logic of a node that runs in a pod, and of the Helm chart's hook (`docs/guides/kubernetes.md`).
//!
//! Its main job is to keep the members of the cluster in step with their StatefulSet. A pod gets the same SIGTERM for a
//! restart, an eviction, a deleted StatefulSet and a scale-down. Only after a scale-down will no pod use its volume
//! again, so only then must the node give its data to the others and leave. In any doubt, it stays a member.
//!
//! Start with [`StatefulSet::scale_down`], which tells these cases apart, and then [`Scaling`], which decides what the
//! node does. [`Pod`] is the pod of this process, and [`ApiServer`] is the client that makes all requests.
//! [`Autoscaler`] keeps the zones even when a HorizontalPodAutoscaler sets the number of pods. The chart's hook calls
//! [`prepare_release`] and [`resize_volumes`].
//!
//! In this crate, *replicas* usually has its Kubernetes meaning: the number of pods of a StatefulSet.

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
