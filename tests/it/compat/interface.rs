//! The released flags, configuration fields and protobuf definitions still exist.

use std::collections::BTreeSet;
use std::process::Command;

use leasehold_tests::binary::leasehold;
use leasehold_wire::Message;
use leasehold_wire::proto::DESCRIPTORS;
use prost_types::{DescriptorProto, EnumDescriptorProto, FileDescriptorSet};

use super::{RELEASES, items, strings};
use crate::life::expect_success;

#[test]
fn every_released_command_keeps_its_flags() {
    for release in RELEASES {
        for command in items(&release.recorded()["commands"]) {
            let words = strings(&command["words"]);
            let help = expect_success(&Command::new(leasehold()).args(&words).arg("-h").output().unwrap());
            for flag in strings(&command["flags"]) {
                assert!(help.split([' ', '\n', '[', '.']).any(|word| word == flag), "{words:?} lost {flag}");
            }
        }
    }
}

#[test]
fn released_configurations_are_accepted() {
    for release in RELEASES {
        let files = std::fs::read_dir(release.fixture("")).unwrap();
        let names = files.map(|file| file.unwrap().file_name().into_string().unwrap());
        for file in names.filter(|name| name.ends_with(".yaml") && name != "rules.yaml") {
            let command = if file.contains("edge") { "edge" } else { "node" };
            let arguments = [command, "--check-config", "--config", &file];
            expect_success(
                &Command::new(leasehold()).args(arguments).current_dir(release.fixture("")).output().unwrap(),
            );
        }
    }
}

#[test]
fn every_released_protobuf_field_value_and_method_is_unchanged() {
    for release in RELEASES {
        let released = definitions(&std::fs::read(release.fixture("descriptors.bin")).unwrap());
        assert!(released.iter().any(|line| line.starts_with("leasehold.v1.CheckRequest.cost = 3")));
        let current = definitions(DESCRIPTORS);
        let lost: Vec<_> = released.difference(&current).collect();
        assert!(lost.is_empty(), "changed or removed: {lost:#?}");
    }
}

/// One line for each field, enum value and method, with all that a peer depends on.
fn definitions(descriptors: &[u8]) -> BTreeSet<String> {
    let mut lines = BTreeSet::new();
    for file in FileDescriptorSet::decode(descriptors).expect("a descriptor set").file {
        add_types(file.package(), &file.message_type, &file.enum_type, &mut lines);
        for service in &file.service {
            let scope = format!("{}.{}", file.package(), service.name());
            lines.extend(service.method.iter().map(|method| format!("{scope} {method:?}")));
        }
    }
    lines
}

fn add_types(
    scope: &str,
    messages: &[DescriptorProto],
    enums: &[EnumDescriptorProto],
    lines: &mut BTreeSet<String>,
) {
    for kind in enums {
        for value in &kind.value {
            lines.insert(format!("{scope}.{}.{} = {}", kind.name(), value.name(), value.number()));
        }
    }
    for message in messages {
        let scope = format!("{scope}.{}", message.name());
        for field in &message.field {
            let kind = (field.label(), field.r#type(), field.type_name(), field.oneof_index.is_some());
            lines.insert(format!("{scope}.{} = {} {kind:?}", field.name(), field.number()));
        }
        add_types(&scope, &message.nested_type, &message.enum_type, lines);
    }
}
