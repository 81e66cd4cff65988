//! The pod of this process.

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

    /// Returns the pod that `HOSTNAME` and the variables of the [`ApiServer`] describe. Returns `None` if one is missing, and
    /// if the host name does not end with an ordinal.
    pub fn from_variables(variable: impl Fn(&str) -> Option<String>) -> Option<Self> {
        let hostname = variable("HOSTNAME")?;
        let (set, ordinal) = split_name(&hostname)?;
        Some(Self { set: set.into(), ordinal, api: ApiServer::from_variables(variable)? })
    }

    /// The ordinal of the pod with this name, if it is of the same set.
    pub fn ordinal_of(&self, name: &str) -> Option<u32> {
        split_name(name).filter(|(set, _)| *set == self.set).map(|(_, ordinal)| ordinal)
    }

    /// Reads the pod's StatefulSet. The pod's owner reference has its name too, but reading that needs a right on pods.
    pub async fn stateful_set(&self) -> Result<StatefulSet, KubernetesError> {
        let found = self.api.get(Kind::StatefulSet, &self.set).await?;
        Ok(found.map_or(Ok(StatefulSet::DELETED), serde_json::from_value)?)
    }
}

/// The set and the ordinal. With `setHostnameAsFQDN`, the pod's domain follows its name.
fn split_name(name: &str) -> Option<(&str, u32)> {
    let (set, ordinal) = name.split('.').next()?.rsplit_once('-')?;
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
