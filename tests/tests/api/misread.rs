//! Requests that are easy to misread. Each does what its client means, or is refused for its true cause.

use rondo_tests::rondo;
use serde_json::json;

use super::documents::{at, cluster, get};
use super::guarded_edits::{check_refused, line};

const MERGE_PATCH: &str = "application/merge-patch+json";

#[test]
fn the_steps_of_a_json_patch_replace_a_value_only_as_a_declared_merge_patch() {
    let (cluster, value) = (cluster(), json!({"left": 3}));
    let node = &cluster[0];
    for (path, status) in [("exact/steps", 415), ("docs/steps", 415), ("plain/steps", 400)] {
        for steps in [json!([{"op": "replace", "path": "/left", "value": 2}]), json!([])] {
            at(node, "PUT", path).body(value.to_string()).send().expect(204);
            let patch = || at(node, "PATCH", path).body(steps.to_string());
            check_refused(patch(), status, "JSON Patch");
            check_refused(patch().header("Content-Type", "application/json"), status, "JSON Patch");
            assert_eq!(line(node, path, json!({"op": "patch", "value": steps}))["error"]["parameter"], "value");
            let saved_by_editor = format!("\u{feff} {steps}\r\n");
            check_refused(at(node, "PATCH", path).body(saved_by_editor.clone()), status, "JSON Patch");
            for text in [steps.to_string(), saved_by_editor] {
                let command = rondo(["patch", path, &text, "--endpoint", &node.url("")]);
                command.run().expect(2).says(&["--json-patch"]);
            }
            assert_eq!(get(node, path).json(), value);
            if status == 415 {
                patch().header("Content-Type", MERGE_PATCH).send().expect(204);
                assert_eq!(get(node, path).json(), steps);
                let declared = json!({"op": "patch", "value": steps, "content_type": MERGE_PATCH});
                assert_eq!(line(node, path, declared)["status"], 204);
            }
        }
    }
}

#[test]
fn an_addition_inside_an_array_is_refused_as_such() {
    let cluster = cluster();
    for path in ["exact/sizes", "docs/sizes"] {
        at(&cluster[0], "PUT", path).body(r#"{"sizes":[{"left":5}],"by":{"7":[1],"8":"x"}}"#).send().expect(204);
        let add = |field: &str| at(&cluster[1], "POST", &format!("{path}?add=1&field={field}"));
        for field in ["/sizes/0/left", "/sizes/-", "/by/7/0"] {
            check_refused(add(field), 409, "inside an array");
            let answer = line(&cluster[2], path, json!({"op": "add", "add": 1, "field": field}));
            assert!(answer["error"]["detail"].to_string().contains("inside an array"), "{answer}");
        }
        for field in ["/sizes", "/by/7", "/by/8"] {
            check_refused(add(field), 409, "not an integer");
        }
    }
}

#[test]
fn a_retry_without_its_key_is_not_carried_out() {
    let cluster = cluster();
    for path in ["exact/nameless", "docs/nameless"] {
        let add = |query: &str| at(&cluster[0], "POST", &format!("{path}?add=1{query}"));
        let context = add("").send().expect(200).context();
        check_refused(add(&format!("&repeats={context}")), 400, "Idempotency-Key");
        check_refused(add("").header("Idempotency-Age", 9), 400, "Idempotency-Key");
        assert_eq!(get(&cluster[0], path).text(), "1");
    }
}

#[test]
fn the_empty_pointer_is_the_whole_value_and_empty_elements_of_a_list_do_not_count() {
    let cluster = cluster();
    let node = &cluster[0];
    for path in ["exact/empty", "docs/empty"] {
        at(node, "PUT", path).header("If-None-Match", "*,").body("1").send().expect(204);
        assert_eq!(at(node, "POST", &format!("{path}?add=1&field=")).send().expect(200).json(), 2);
        let read = get(node, &format!("{path}?field="));
        assert_eq!(read.json(), 2);
        let list = format!(", \"a,b\", ,\"{}\",", read.etag());
        at(node, "GET", path).header("If-None-Match", &list).send().expect(304);
        assert_eq!(line(node, path, json!({"op": "get", "if_match": format!("1-1,{},", read.etag())}))["status"], 200);
        let put = || at(node, "PUT", path).header("If-Match", &list).body("3").send().status;
        assert_eq!([put(), put()], [204, 412]);
    }
}
