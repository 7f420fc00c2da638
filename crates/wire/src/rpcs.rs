//! Lists every gRPC method, for example to check that the access table covers them all.

use prost::Message as _;
use prost_types::FileDescriptorSet;

use crate::proto::DESCRIPTORS;

/// Their paths, as in a request: `/package.Service/Method`.
#[must_use]
pub fn paths() -> Vec<String> {
    let set = FileDescriptorSet::decode(DESCRIPTORS).expect("it was encoded when this crate was built");
    let services =
        set.file.iter().flat_map(|file| file.service.iter().map(move |service| (file.package(), service)));
    let paths = services.flat_map(|(package, service)| {
        service.method.iter().map(move |method| format!("/{package}.{}/{}", service.name(), method.name()))
    });
    paths.collect()
}
