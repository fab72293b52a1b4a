//! The settings of a StatefulSet and its headless service, with the defaults of Kubernetes.
//!
//! Invariant: a setting that would change how pods start or stop, and that the test does not implement, is an error.

use std::path::Path;
use std::time::Duration;

use anyhow::{Context as _, Result, bail, ensure};
use yaml_rust2::{Yaml, YamlLoader};

pub(super) const NAMESPACE: &str = "default";
/// The value of every variable that comes from a secret. A secret volume has a file `tokens` that gives it all rights.
pub(super) const TOKEN: &str = "pod-Kq7vX2mZp9LwT4";
/// The content of the file `cluster.secret` in a secret volume.
pub(super) const CLUSTER_SECRET: &str = "6c1e90b4d27f35a8e0b9c4d1f7a2835e";

/// An HTTP probe.
#[derive(Clone)]
pub(super) struct Probe {
    pub(super) path: String,
    pub(super) port: u16,
    pub(super) initial_delay: Duration,
    pub(super) period: Duration,
    pub(super) timeout: Duration,
    pub(super) failure_threshold: u32,
}

pub(super) struct Manifest {
    name: String,
    pub(super) service: String,
    pub(super) replicas: usize,
    /// Whether pods are created without waiting until those before them are ready.
    pub(super) is_parallel: bool,
    pub(super) publishes_not_ready_addresses: bool,
    pub(super) grace_period: Duration,
    pub(super) liveness: Probe,
    pub(super) readiness: Probe,
    /// The name and the mount path of each volume.
    pub(super) mounts: Vec<(String, String)>,
    pub(super) secret_volumes: Vec<String>,
    container: Yaml,
}

/// The command line and the environment of one pod.
pub(super) struct Invocation {
    pub(super) words: Vec<String>,
    pub(super) environment: Vec<(String, String)>,
}

fn items(list: &Yaml) -> impl Iterator<Item = &Yaml> {
    list.as_vec().into_iter().flatten()
}

fn text(value: &Yaml, key: &str) -> Result<String> {
    let text = value[key].as_str().map(str::to_owned);
    text.with_context(|| format!("`{key}` is missing or is not a string"))
}

fn number<T: TryFrom<i64>>(value: &Yaml, key: &str, default: i64) -> Result<T> {
    let number = if value[key].is_badvalue() {
        Some(default)
    } else {
        value[key].as_i64()
    };
    let number = number.and_then(|number| number.try_into().ok());
    number.with_context(|| format!("`{key}` is not a valid number"))
}

fn probe(container: &Yaml, key: &str) -> Result<Probe> {
    let probe = &container[key];
    let request = &container[key]["httpGet"];
    let seconds = |key, default| number(probe, key, default).map(Duration::from_secs);
    Ok(Probe {
        path: text(request, "path").with_context(|| format!("`{key}.httpGet`"))?,
        port: match items(&container["ports"]).find(|port| port["name"] == request["port"]) {
            Some(named) => number(named, "containerPort", -1)?,
            None => number(request, "port", -1)?,
        },
        initial_delay: seconds("initialDelaySeconds", 0)?,
        period: seconds("periodSeconds", 10)?,
        timeout: seconds("timeoutSeconds", 1)?,
        failure_threshold: number(probe, "failureThreshold", 3)?,
    })
}

impl Manifest {
    pub(super) fn read(path: &Path) -> Result<Self> {
        let documents = YamlLoader::load_from_str(&std::fs::read_to_string(path)?)?;
        let of_kind = |kind| {
            documents
                .iter()
                .filter(move |it| it["kind"].as_str() == Some(kind))
        };

        let set = of_kind("StatefulSet")
            .next()
            .context("there is no StatefulSet")?;
        let spec = &set["spec"];
        let pod = &spec["template"]["spec"];
        let container = &pod["containers"][0];

        let is_headless = |it: &&Yaml| it["spec"]["clusterIP"].as_str() == Some("None");
        let service = of_kind("Service")
            .filter(is_headless)
            .find(|service| service["metadata"]["name"] == spec["serviceName"])
            .context("`serviceName` names no headless service")?;

        // A hook that only delays SIGTERM is skipped: a pod that stops at once is the harder case.
        let hooks = &container["lifecycle"];
        let only_sleeps = hooks["preStop"]["exec"]["command"][0].as_str() == Some("sleep")
            && hooks["postStart"].is_badvalue();
        ensure!(hooks.is_badvalue() || only_sleeps, "the test runs no hooks");
        for key in ["initContainers", "startupProbe", "envFrom"] {
            ensure!(
                pod[key].is_badvalue() && container[key].is_badvalue(),
                "the test does not implement `{key}`"
            );
        }

        let mount = |mount| Ok((text(mount, "name")?, text(mount, "mountPath")?));
        let secrets = items(&pod["volumes"]).filter(|volume| volume["secret"].is_hash());
        Ok(Self {
            name: text(&set["metadata"], "name")?,
            service: text(spec, "serviceName")?,
            replicas: number(spec, "replicas", 1)?,
            is_parallel: spec["podManagementPolicy"].as_str() == Some("Parallel"),
            publishes_not_ready_addresses: service["spec"]["publishNotReadyAddresses"].as_bool()
                == Some(true),
            grace_period: Duration::from_secs(number(pod, "terminationGracePeriodSeconds", 30)?),
            liveness: probe(container, "livenessProbe")?,
            readiness: probe(container, "readinessProbe")?,
            mounts: items(&container["volumeMounts"])
                .map(mount)
                .collect::<Result<_>>()?,
            secret_volumes: secrets
                .map(|volume| text(volume, "name"))
                .collect::<Result<_>>()?,
            container: container.clone(),
        })
    }

    pub(super) fn pod_name(&self, ordinal: usize) -> String {
        format!("{}-{ordinal}", self.name)
    }

    /// Resolves the variables for one pod. As in Kubernetes, `$(NAME)` stays unchanged if NAME is not defined before.
    pub(super) fn invocation(&self, ordinal: usize, ip: &str) -> Result<Invocation> {
        let expand = |word: &str, environment: &[(String, String)]| {
            let replace = |word: String, (name, value): &(String, String)| {
                word.replace(&format!("$({name})"), value)
            };
            environment.iter().fold(word.to_owned(), replace)
        };

        let mut environment = Vec::new();
        for variable in items(&self.container["env"]) {
            let source = &variable["valueFrom"];
            let value = match source["fieldRef"]["fieldPath"].as_str() {
                Some("metadata.name") => self.pod_name(ordinal),
                Some("metadata.namespace") => NAMESPACE.to_owned(),
                Some("status.podIP") => ip.to_owned(),
                Some(other) => bail!("the test does not implement the field `{other}`"),
                None if source["secretKeyRef"].is_hash() => TOKEN.to_owned(),
                None if source["configMapKeyRef"].is_hash() => "test".to_owned(),
                None => expand(&text(variable, "value")?, &environment),
            };
            environment.push((text(variable, "name")?, value));
        }

        ensure!(
            self.container["command"][0].as_str().is_some(),
            "the container has no `command`"
        );
        let words = items(&self.container["command"])
            .chain(items(&self.container["args"]))
            .map(|word| Some(expand(word.as_str()?, &environment)))
            .collect::<Option<_>>()
            .context("an argument is not a string")?;
        Ok(Invocation { words, environment })
    }
}
