//! Each admin endpoint's response has the format that `ADMIN.md` documents.

use std::io::{Read as _, Write as _};
use std::net::TcpStream;

use serde_json::json;

use super::shapes::check_shape;
use super::*;

const DOCUMENT: &str = include_str!("../../../front/ADMIN.md");

/// Read-only endpoints that do not return JSON.
const WITHOUT: [&str; 3] = ["GET /v1/live", "GET /v1/events/stream", "GET /v1/rules/DOMAIN"];

/// Sends a request and parses the JSON response.
pub(super) fn request_json(admin: &str, method: &str, path: &str, body: &str) -> Value {
    let address = admin.trim_start_matches("http://");
    let mut stream = TcpStream::connect(address).unwrap();
    // By HTTP/1.0, so that the answer comes in one piece and ends with the connection.
    let request = format!(
        "{method} {path} HTTP/1.0\r\nhost: {address}\r\ncontent-type: application/json\r\n\
         content-length: {}\r\n\r\n{body}",
        body.len()
    );
    stream.write_all(request.as_bytes()).unwrap();
    let mut answer = String::new();
    stream.read_to_string(&mut answer).unwrap();
    let (head, body) = answer.split_once("\r\n\r\n").unwrap();
    assert!(head.contains(" 200 "), "{method} {path}: {answer}");
    serde_json::from_str(body).unwrap_or_else(|error| panic!("{method} {path}: {error}: {answer}"))
}

#[test]
fn every_read_only_endpoint_has_its_documented_format() {
    let folder = tempfile::tempdir().unwrap();
    let (dev, nodes) = dev_cluster(&file(&folder, "rules.yaml", RULES), None);
    let admin = &nodes[0].0;
    assert_eq!(operate(admin, &["health", "--exit-when-healthy", "--within", "60s"]).0, 0);
    let taken = ["check", "api", "user=ann", "--request-id", "once", "--server", &nodes[0].1];
    assert_eq!(run(&taken).status.code(), Some(0));
    soon(&|| request_json(admin, "GET", "/v1/traffic", "").to_string(), &|said| said.contains("\"two\""));

    let list = request_json(admin, "GET", "/v1/admin", "");
    let looks = list["endpoints"].as_array().unwrap().iter().filter(|endpoint| endpoint["method"] == "GET");
    let mut looked = 0;
    for path in looks.filter_map(|endpoint| endpoint["path"].as_str()).filter(|path| path.starts_with("/v1/"))
    {
        let name = format!("GET {path}");
        if WITHOUT.contains(&&*name) {
            continue;
        }
        let of_one = path.replace("ID", "once?domain=api");
        check_shape(DOCUMENT, &name, &request_json(admin, "GET", &of_one, ""));
        looked += 1;
    }
    let request = json!({ "domain": "api", "attributes": { "user": "ann" } }).to_string();
    check_shape(DOCUMENT, "POST /v1/peek", &request_json(admin, "POST", "/v1/peek", &request));
    let documented = DOCUMENT.lines().filter(|line| line.starts_with("## ")).count();
    assert_eq!(documented, looked + 1, "a shape is documented of what there isn't");
    assert_eq!(dev.stop("INT").0, Some(0));
}
