//! The `render` command, which prints the chart's objects without Helm.
//!
//! The chart is the only source. `deploy/rendered.yaml` holds Helm's output for three nodes, with placeholders for the values
//! that differ between installations; `deploy/render-chart --check` fails if it no longer matches the chart. This module
//! replaces the placeholders and sets the cluster's size.

use crate::{Failure, Outcome};
use serde::Deserialize;
use serde_json::Value;

/// Options of the `render` command.
#[derive(clap::Args, Clone, Debug)]
pub struct Args {
    /// Number of initial members: 1, 3 or 5. The cluster can be scaled to any other size later
    #[arg(long, default_value_t = 3)]
    pub size: u32,
    /// Node image, as REPOSITORY:TAG
    #[arg(long, default_value = "balsa:dev")]
    pub image: String,
    /// Size of each node's volume
    #[arg(long, default_value = "8Gi")]
    pub storage: String,
}

/// The placeholders in `deploy/rendered.yaml`, as pairs of a value's name and its placeholder text.
pub const PLACEHOLDERS: [(&str, &str); 5] = [
    ("name", "balsa-placeholder-name"),
    ("namespace", "balsa-ns-placeholder"),
    ("repository", "balsa.placeholder/image"),
    ("tag", "placeholder-tag"),
    ("storage", "987654321Mi"),
];

const RENDERED: &str = include_str!("../rendered.yaml");

/// Renders the installation's Kubernetes objects as multi-document YAML.
pub fn render(args: &Args, name: &str, namespace: Option<&str>) -> Outcome<String> {
    if ![1, 3, 5].contains(&args.size) {
        return Err(Failure(format!(
            "--size {}: must be 1, 3 or 5; you can scale to another number later",
            args.size
        )));
    }

    let (repository, tag) = args
        .image
        .rsplit_once(':')
        .filter(|(_, tag)| !tag.contains('/'))
        .ok_or_else(|| Failure(format!("--image {}: must be REPOSITORY:TAG", args.image)))?;
    for (what, value, length_max) in [("name", name, 40), ("namespace", namespace.unwrap_or("default"), 63)] {
        if !is_label(value, length_max) {
            return Err(Failure(format!(
                "{what} {value}: must be 1 to {length_max} lower-case letters, digits and dashes"
            )));
        }
    }
    let fits = |b: u8| b.is_ascii_alphanumeric() || b"-._/:@".contains(&b);
    if !args.image.bytes().all(fits) {
        return Err(Failure(format!("--image {} contains invalid characters", args.image)));
    }
    if !is_quantity(&args.storage) {
        let storage = &args.storage;
        return Err(Failure(format!(
            "--storage {storage}: write it as Kubernetes does, such as 10Gi or 10G"
        )));
    }
    let words = [name, namespace.unwrap_or("default"), repository, tag, &args.storage];
    let filled = PLACEHOLDERS.iter().zip(words);
    let text =
        filled.fold(RENDERED.to_owned(), |text, ((_, placeholder), word)| text.replace(placeholder, word));
    let mut objects = read(&text)?;
    for stateful_set in objects.iter_mut().filter(|object| object["kind"] == "StatefulSet") {
        set_size(stateful_set, args.size, name, namespace.unwrap_or("default"));
    }
    let objects = objects.into_iter().map(relabel);
    let documents: Result<Vec<String>, _> = objects.map(|object| serde_yaml::to_string(&object)).collect();
    Ok(documents.map_err(|error| Failure(error.to_string()))?.join("---\n"))
}

/// Parses multi-document YAML into Kubernetes objects, skipping empty documents.
pub fn read(text: &str) -> Outcome<Vec<Value>> {
    let documents = serde_yaml::Deserializer::from_str(text).map(Value::deserialize);
    let objects: Result<Vec<Value>, _> = documents.collect();
    let objects = objects.map_err(|error| Failure(format!("cannot parse the rendered chart: {error}")))?;
    Ok(objects.into_iter().filter(|object| !object.is_null()).collect())
}

/// Sets the number of replicas and the list of initial members.
fn set_size(stateful_set: &mut Value, size: u32, name: &str, namespace: &str) {
    stateful_set["spec"]["replicas"] = size.into();
    for annotation in ["balsa.kv/initial-size", "balsa.kv/replica-count"] {
        stateful_set["metadata"]["annotations"][annotation] = size.to_string().into();
    }
    let peers: Vec<String> =
        (0..size).map(|slot| format!("{slot}={name}-{slot}.{name}-headless.{namespace}.svc:3300")).collect();
    let variables = stateful_set["spec"]["template"]["spec"]["containers"][0]["env"].as_array_mut();
    for variable in
        variables.into_iter().flatten().filter(|variable| variable["name"] == "BALSA_INITIAL_PEERS")
    {
        variable["value"] = peers.join(",").into();
    }
}

/// Relabels an object as managed by `balsa-deploy` instead of Helm. Also removes the Pod template hash, which is
/// invalid because it was computed from the placeholders.
fn relabel(mut object: Value) -> Value {
    if let Some(Value::Object(annotations)) = object.pointer_mut("/spec/template/metadata/annotations") {
        annotations.remove("balsa.kv/template-hash");
    }
    for labels in ["/metadata/labels", "/spec/template/metadata/labels"] {
        if let Some(labels) = object.pointer_mut(labels).and_then(Value::as_object_mut) {
            labels.remove("helm.sh/chart");
            labels.insert("app.kubernetes.io/managed-by".to_owned(), "balsa-deploy".into());
        }
    }
    object
}

fn is_label(text: &str, length_max: usize) -> bool {
    let fits = |b: u8| b.is_ascii_lowercase() || b.is_ascii_digit() || b == b'-';
    let has_length = (1..=length_max).contains(&text.len());
    has_length && text.bytes().all(fits) && !text.starts_with('-') && !text.ends_with('-')
}

/// Returns whether `text` is a Kubernetes quantity that is plausible as a volume size, such as `10Gi`.
fn is_quantity(text: &str) -> bool {
    const UNITS: [&str; 11] = ["M", "G", "T", "P", "E", "Ki", "Mi", "Gi", "Ti", "Pi", "Ei"];
    let unit = text.trim_start_matches(|c: char| c.is_ascii_digit() || c == '.');
    let number = &text[..text.len() - unit.len()];
    number.parse::<f64>().is_ok() && (UNITS.contains(&unit) || unit.is_empty() && number.len() > 6)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn args(size: u32) -> Args {
        Args { size, image: "registry:5000/kv:2".into(), storage: "3Gi".into() }
    }

    fn find<'a>(objects: &'a [Value], kind: &str) -> &'a Value {
        objects.iter().find(|object| object["kind"] == kind).unwrap_or_else(|| panic!("no {kind}"))
    }

    /// A Pod only becomes ready once there is a quorum, so DNS must also publish unready Pods for the members to find
    /// each other.
    #[test]
    fn members_find_each_other_before_they_are_ready() {
        let objects = read(RENDERED).unwrap();
        let is_headless = |object: &&Value| object["spec"]["clusterIP"] == "None";
        let service = objects.iter().find(is_headless).expect("a service that gives each Pod a name");
        assert_eq!(service["spec"]["publishNotReadyAddresses"], true);
        assert_eq!(find(&objects, "StatefulSet")["spec"]["serviceName"], service["metadata"]["name"]);
    }

    #[test]
    fn setting_the_size_agrees_with_helm() {
        let from_helm = find(&read(RENDERED).unwrap(), "StatefulSet").clone();
        let mut resized = from_helm.clone();
        set_size(&mut resized, 1, PLACEHOLDERS[0].1, PLACEHOLDERS[1].1);
        assert!(!resized.to_string().contains("name-1."), "{resized}");
        set_size(&mut resized, 3, PLACEHOLDERS[0].1, PLACEHOLDERS[1].1);
        assert_eq!(resized, from_helm);
    }

    #[test]
    fn replaces_all_placeholders() {
        for size in [1, 3, 5] {
            let text = render(&args(size), "kv-store", Some("ns")).unwrap();
            for (what, placeholder) in PLACEHOLDERS {
                assert!(!text.contains(placeholder), "{what} is still {placeholder}");
            }
            let objects = read(&text).unwrap();
            let set = find(&objects, "StatefulSet");
            assert_eq!(set["metadata"]["name"], "kv-store");
            assert_eq!(set["metadata"]["namespace"], "ns");
            assert_eq!(set["metadata"]["labels"]["app.kubernetes.io/managed-by"], "balsa-deploy");
            assert_eq!(set["spec"]["replicas"], size);
            let container = &set["spec"]["template"]["spec"]["containers"][0];
            assert_eq!(container["image"], "registry:5000/kv:2");
            let storage = &set["spec"]["volumeClaimTemplates"][0]["spec"]["resources"]["requests"]["storage"];
            assert_eq!(storage, "3Gi");
            let mark = find(&objects, "ConfigMap");
            assert_eq!(mark["metadata"]["name"], "kv-store-founding");
            assert!(mark["data"].is_null(), "the nodes write it");
        }
    }

    #[test]
    fn rejects_invalid_arguments() {
        for (args, name, words) in [
            (args(2), "kv", "--size 2"),
            (Args { image: "kv".into(), ..args(3) }, "kv", "REPOSITORY:TAG"),
            (Args { image: "registry:5000/kv".into(), ..args(3) }, "kv", "REPOSITORY:TAG"),
            (Args { image: "kv:1\nkind: Pod".into(), ..args(3) }, "kv", "invalid characters"),
            (Args { storage: "1 Gi\nkind: Pod".into(), ..args(3) }, "kv", "such as 10Gi"),
            (Args { storage: "10GB".into(), ..args(3) }, "kv", "such as 10Gi"),
            (Args { storage: "10".into(), ..args(3) }, "kv", "such as 10Gi"),
            (args(3), "K v", "name K v"),
        ] {
            let Failure(why) = render(&args, name, None).unwrap_err();
            assert!(why.contains(words), "{why}");
        }
    }
}
