//! Identifies the pod of this process from its environment variables.
//!
//! A pod of a StatefulSet is named `SET-ORDINAL`, and has that name as its host name.

use super::{ApiServer, Kind, KubernetesError, StatefulSet};

/// A pod of a StatefulSet, and how it reaches the API server.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Pod {
    /// The name of the StatefulSet. The pod's name is this, a hyphen and the ordinal.
    pub set: String,

    /// The number of the pod in its set.
    pub ordinal: u32,

    /// The API server.
    pub api: ApiServer,
}

impl Pod {
    /// Returns the pod that the environment of this process describes. Returns `None` outside of a StatefulSet.
    pub fn from_environment() -> Option<Self> {
        Self::from_variables(|name| std::env::var(name).ok())
    }

    /// Returns the pod that `HOSTNAME` and the variables of the [`ApiServer`] describe. Returns `None` if a variable is
    /// missing, or if the host name does not end with an ordinal.
    pub fn from_variables(variable: impl Fn(&str) -> Option<String>) -> Option<Self> {
        let hostname = variable("HOSTNAME")?;
        let (set, ordinal) = split_pod_name(&hostname)?;
        let api = ApiServer::from_variables(variable)?;
        Some(Self { set: set.into(), ordinal, api })
    }

    /// The ordinal of the pod with this name, if it belongs to the same set.
    pub fn ordinal_of(&self, name: &str) -> Option<u32> {
        let (set, ordinal) = split_pod_name(name)?;
        if set == self.set { Some(ordinal) } else { None }
    }

    /// Reads the pod's StatefulSet. A set that does not exist is returned as one that is being deleted.
    ///
    /// The set's name comes from the host name. The pod's owner reference has it too, but reading that would need
    /// permission to read pods.
    pub async fn stateful_set(&self) -> Result<StatefulSet, KubernetesError> {
        match self.api.get(Kind::StatefulSet, &self.set).await? {
            Some(object) => Ok(serde_json::from_value(object)?),
            None => Ok(StatefulSet::DELETED),
        }
    }
}

/// Splits the name of a pod into the name of its set and its ordinal.
fn split_pod_name(name: &str) -> Option<(&str, u32)> {
    // With `setHostnameAsFQDN`, the pod's domain follows its name.
    let without_domain = name.split('.').next()?;

    let (set, ordinal) = without_domain.rsplit_once('-')?;
    Some((set, ordinal.parse().ok()?))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn pod(hostname: &str) -> Option<Pod> {
        let variables =
            [("KUBERNETES_SERVICE_HOST", "10.96.0.1"), ("KUBERNETES_SERVICE_PORT", "443"), ("HOSTNAME", hostname)];
        Pod::from_variables(|name| variables.iter().find(|(known, _)| *known == name).map(|(_, value)| (*value).into()))
    }

    #[test]
    fn the_name_of_the_pod_has_its_set_and_its_ordinal() {
        let expected = pod("my-rondo-12").unwrap();
        assert_eq!(
            (&*expected.set, expected.ordinal, &*expected.api.host, expected.api.port),
            ("my-rondo", 12, "10.96.0.1", 443)
        );
        assert_eq!(["my-rondo-3", "my-rondo-b-3"].map(|name| expected.ordinal_of(name)), [Some(3), None]);
        assert_eq!(pod("my-rondo-12.rondo-headless.shop.svc.cluster.local"), Some(expected));
    }

    #[test]
    fn a_process_outside_of_a_stateful_set_is_no_such_pod() {
        assert_eq!(pod("laptop"), None);
        assert_eq!(pod("rondo-5d9c7b9f4-x2x4z"), None, "a pod of a Deployment");
        assert_eq!(Pod::from_variables(|name| (name == "HOSTNAME").then(|| "server-3".into())), None);
    }
}
