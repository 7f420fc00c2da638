//! What a new user installs. `tests/install` repeats this outside the workspace, from packages.

use leasehold_tests::TestNode;

#[tokio::test]
async fn a_service_needs_no_other_crate_than_the_client() {
    let node = TestNode::start(include_str!("../consumer/rules.yaml"));
    leasehold_consumer::run(&format!("http://{}", node.clients)).await.expect("every call succeeds");
}
