//! Comparison of a desired object with the form in which Kubernetes stores it.

use serde_json::Value;

/// Returns the path of the first field of `desired` that has another value in `stored`.
///
/// Kubernetes adds defaults, omits empty values and normalizes quantities. None of those counts as a
/// difference.
pub(crate) fn difference(desired: &Value, stored: &Value) -> Option<String> {
    let is_same = match (desired, stored) {
        (Value::Object(fields), _) => {
            let mut fields = fields.iter();
            return fields
                .find_map(|(key, value)| Some(format!(".{key}{}", difference(value, &stored[key])?)));
        }
        (Value::Array(items), _) if items.len() == stored.as_array().map_or(0, Vec::len) => {
            let mut items = items.iter().enumerate();
            return items.find_map(|(at, item)| Some(format!("[{at}]{}", difference(item, &stored[at])?)));
        }
        (_, Value::Null) => desired.is_null() || desired == "" || desired == false || desired == 0,
        _ => {
            desired == stored
                || quantity(&text(desired)).is_some_and(|amount| quantity(&text(stored)) == Some(amount))
        }
    };

    // The path of a differing value is empty here, and the callers prepend their keys.
    (!is_same).then(String::new)
}

/// Parses a Kubernetes quantity, such as `8Gi` or `500m`, into thousandths.
pub(crate) fn quantity(text: &str) -> Option<u128> {
    let number = text.trim_end_matches(char::is_alphabetic);
    let unit = &text[number.len()..];

    let power = |units: [&str; 7]| (0..).zip(units).find_map(|(power, name)| (name == unit).then_some(power));
    let factor = match power(["", "k", "M", "G", "T", "P", "E"]) {
        Some(power) => 1000_f64.powi(power),
        None if unit == "m" => 0.001,
        None => 1024_f64.powi(power(["", "Ki", "Mi", "Gi", "Ti", "Pi", "Ei"])?),
    };
    Some((number.parse::<f64>().ok()? * factor * 1000.0).round() as u128)
}

/// Formats a scalar without JSON's quotes.
pub(crate) fn text(value: &Value) -> String {
    value.as_str().map_or_else(|| value.to_string(), str::to_owned)
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn only_real_differences_count() {
        let desired = json!({"cpu": 0.5, "size": "1024Mi", "tty": false, "ports": [{"port": 1}]});
        let mut stored = json!({"cpu": "500m", "size": "1Gi", "ports": [{"port": 1, "protocol": "TCP"}]});
        assert_eq!(difference(&desired, &stored), None);
        stored["size"] = json!("1G");
        assert_eq!(difference(&desired, &stored).unwrap(), ".size");
        stored["size"] = json!("1Gi");
        stored["ports"] = json!([{"port": 2}]);
        assert_eq!(difference(&desired, &stored).unwrap(), ".ports[0].port");
        stored["ports"] = json!([{"port": 1}, {"port": 2}]);
        assert_eq!(difference(&desired, &stored).unwrap(), ".ports");
    }
}
