//! The status page's assets and content security policy.

use std::collections::BTreeSet;

use axum::body::{Body, to_bytes};
use axum::http::Request;
use tower::ServiceExt;

use super::*;

/// The total size of all assets, so that the page loads quickly over a slow link.
const BYTES_MAX: usize = 150 * 1024;

async fn get(path: &str) -> (Response, String) {
    let routes: Router = routes();
    let response = routes.oneshot(Request::get(path).body(Body::empty()).unwrap()).await.unwrap();
    let (parts, body) = response.into_parts();
    let text = to_bytes(body, usize::MAX).await.unwrap();
    (Response::from_parts(parts, Body::empty()), String::from_utf8(text.to_vec()).unwrap())
}

fn index_for(accept: &str) -> Response {
    let headers = HeaderMap::from_iter([(ACCEPT, HeaderValue::try_from(accept).unwrap())]);
    index(&headers, || "a list".to_owned())
}

#[test]
fn the_page_is_smaller_than_150_kilobytes_in_all() {
    let files: usize = ASSETS.iter().map(|(_, _, text)| text.len()).sum();
    let bytes = files + INDEX_HTML.len();
    println!("{bytes} bytes");
    assert!(bytes < BYTES_MAX, "{bytes}");
}

#[test]
fn a_browser_gets_the_page_and_other_clients_the_list_of_routes() {
    for (accept, kind) in [
        ("text/html,application/xhtml+xml,*/*;q=0.8", HTML),
        ("*/*", "text/plain; charset=utf-8"),
        ("application/json", "text/plain; charset=utf-8"),
    ] {
        let response = index_for(accept);
        assert_eq!(response.headers()[CONTENT_TYPE], kind, "{accept}");
        assert_eq!(response.headers()[VARY], "accept");
    }
    let page = index_for("text/html");
    assert!(page.headers()[CONTENT_SECURITY_POLICY].to_str().unwrap().starts_with("default-src 'self';"));
}

#[tokio::test]
async fn every_file_has_its_type_and_the_policy() {
    for (name, kind, text) in ASSETS {
        let (response, body) = get(&format!("/page/{name}")).await;
        let headers = response.headers();
        assert_eq!(
            (response.status().as_u16(), &headers[CONTENT_TYPE]),
            (200, &HeaderValue::from_static(kind))
        );
        assert_eq!(headers[CONTENT_SECURITY_POLICY], SECURITY_POLICY);
        assert_eq!(headers[X_CONTENT_TYPE_OPTIONS], "nosniff");
        assert_eq!(body, text);
    }
    let (missing, _) = get("/page/other.js").await;
    assert_eq!(missing.status().as_u16(), 404);
}

/// A policy violation would otherwise show only in a browser.
#[test]
fn nothing_is_inline_and_nothing_comes_from_elsewhere() {
    let all: String = ASSETS.iter().map(|(_, _, text)| *text).chain([INDEX_HTML]).collect();
    for refused in
        [" style=", "<style", "onclick=", "javascript:", "innerHTML", "eval(", "https://", "@import", "url("]
    {
        assert!(!all.contains(refused), "{refused}");
    }
    // An XML namespace is not fetched.
    let urls = all.matches("http://").count();
    assert_eq!(urls, all.matches("http://www.w3.org/2000/svg").count());
    assert!(
        INDEX_HTML
            .matches("<script")
            .all(|_| INDEX_HTML.contains("<script type=\"module\" src=\"/page/main.js\"></script>"))
    );
    assert_eq!(INDEX_HTML.matches("<script").count(), 1);
}

#[test]
fn exactly_the_referenced_files_are_embedded() {
    let names: BTreeSet<&str> = ASSETS.iter().map(|(name, ..)| *name).collect();
    let mut referenced = BTreeSet::new();
    for text in ASSETS.iter().map(|(_, _, text)| *text).chain([INDEX_HTML]) {
        for begin in ["\"/page/", "from \"./"] {
            referenced.extend(text.split(begin).skip(1).filter_map(|rest| rest.split('"').next()));
        }
    }
    assert_eq!(referenced, names);
}
