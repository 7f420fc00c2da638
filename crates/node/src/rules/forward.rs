//! Has the control group's leader make the rule changes that lose a race.
//!
//! A change is a compare-and-swap on the cluster's rules version. The node that is nearest to the leader wins every race, so an
//! import of overrides there would keep other regions from changing any rule. The leader makes changes in turn instead.
//!
//! Invariant: making an edit twice has the effect of making it once, so a sender without a reply can make it again.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use leasehold_cluster::Cluster;
use leasehold_front::AdminError;
use leasehold_limit::rules::{Domain, StoredOverrides};
use leasehold_model::RulesVersion;
use leasehold_wire::Message as _;
use leasehold_wire::proto::leasehold::peer::v1::{RulesEditReply, RulesEditRequest};

use super::RuleStore;
use super::overrides::majority_time_ms;
use super::rule_store::{rewrite_domain_text, run_blocking, too_many_changes};
use crate::authority::NodeAuthority;
use crate::core::Core;

/// How long the leader tries. It gives up before the sender does, whose later changes the edit could otherwise undo.
const EDIT_TIMEOUT_MS: u64 = 3_000;
const REPLY_TIMEOUT: Duration = Duration::from_secs(4);

/// Asks the leader to change a domain as `new` differs from `old`. Returns the resulting version, if it confirms one.
pub(super) async fn forward(
    cluster: &Cluster,
    (domain, actor): (&str, &str),
    old: Option<Arc<str>>,
    new: String,
) -> Option<RulesVersion> {
    let edit = run_blocking(move || difference(old.as_deref().unwrap_or_default(), &new)).await.ok()?;
    let deadline_ms = majority_time_ms(cluster)? + EDIT_TIMEOUT_MS;
    let request = RulesEditRequest { domain: domain.into(), actor: actor.into(), deadline_ms, ..edit };
    let reply = cluster.forward_rules_edit(request.encode_to_vec().into(), REPLY_TIMEOUT).await?;
    RulesEditReply::decode(reply).ok()?.version.map(RulesVersion)
}

/// Makes the edits that other nodes forward.
pub(crate) fn register_edit_handler<A: NodeAuthority>(cluster: &Cluster, core: &Arc<Core<A>>) {
    // The reference is weak, because the core owns the cluster.
    let core = Arc::downgrade(core);
    cluster.register_rules_edit_handler(move |request: Bytes| {
        let store = core.upgrade().map(|core| core.rule_store.clone());
        Box::pin(async move {
            let version = make_as_leader(store?, RulesEditRequest::decode(request).ok()?).await;
            Some(RulesEditReply { version: version.map(|version| version.0) }.encode_to_vec().into())
        })
    });
}

async fn make_as_leader(store: RuleStore, edit: RulesEditRequest) -> Option<RulesVersion> {
    let RuleStore::Cluster { rules, cluster } = store else { return None };
    if !cluster.leads_control_group() {
        return None;
    }
    let (domain, actor) = (edit.domain.clone(), edit.actor.clone());
    let (in_force, clocks) = (Arc::clone(rules.in_force()), cluster.clone());
    let rewrite = move |text: Option<&str>| {
        if majority_time_ms(&clocks).is_none_or(|now_ms| now_ms > edit.deadline_ms) {
            return Err(too_many_changes());
        }
        apply(&edit, text, in_force.require_domain(&edit.domain).ok().as_ref())
    };
    rewrite_domain_text(&rules, &cluster, &domain, None, &actor, Arc::new(rewrite)).await.ok()
}

/// The edit that turns one text of a domain into another. Overrides keep their order, and new ones come last.
fn difference(old: &str, new: &str) -> Result<RulesEditRequest, AdminError> {
    let [(old_written, _), (written, _)] = [old, new].map(StoredOverrides::split);
    let [old, new] = [old, new].map(StoredOverrides::of);
    let mut rest = new.iter().peekable();
    let removed: StoredOverrides = old.iter().filter(|one| rest.next_if_eq(one).is_none()).cloned().collect();
    let text = |overrides: StoredOverrides| overrides.append_to("").map_err(AdminError::Refused);
    Ok(RulesEditRequest {
        written: (written != old_written).then(|| written.into()),
        removed: text(removed)?,
        added: text(rest.cloned().collect())?,
        ..RulesEditRequest::default()
    })
}

/// Makes an edit in a domain's current text, which may have had other changes since the sender read it.
fn apply(edit: &RulesEditRequest, text: Option<&str>, domain: Option<&Domain>) -> Result<String, AdminError> {
    let missing = || AdminError::NotFound(format!("the domain {:?} was removed", edit.domain));
    let mut stored = StoredOverrides::of(text.unwrap_or_default());
    StoredOverrides::of(&edit.removed).iter().for_each(|one| stored.remove(one));
    for one in StoredOverrides::of(&edit.added).iter() {
        stored.set(domain.ok_or_else(missing)?, one.clone());
    }
    stored.append_to(edit.written.as_deref().or(text).ok_or_else(missing)?).map_err(AdminError::Refused)
}

#[cfg(test)]
mod tests {
    use leasehold_limit::KeySecret;
    use leasehold_limit::rules::parse;

    use super::*;

    const RULES: &str = "{ domain: api, limits: [{ name: r, per: [user], limit: 1/s }] }";

    /// Rules with this limit, and an override for each `user:limit`.
    fn text((limit, overrides): (&str, &str)) -> String {
        let line = |(user, limit)| format!("# r {limit} - - user={user}\n");
        let lines: String = overrides.split(' ').filter_map(|one| one.split_once(':')).map(line).collect();
        let stored = StoredOverrides::of(&format!("\n#leasehold:overrides:1\n{lines}"));
        stored.append_to(&RULES.replace("1/s", limit)).unwrap()
    }

    #[test]
    fn an_edit_keeps_concurrent_changes_and_can_be_made_twice() {
        let domain = parse("rules", RULES, &KeySecret::new([0; 16])).unwrap();
        let old = text(("1/s", "a:5/s b:5/s"));
        for (sent, current, expected) in [
            (("1/s", "b:5/s a:6/s"), ("2/s", "a:5/s c:5/s"), ("2/s", "c:5/s a:6/s")),
            (("1/s", "b:5/s"), ("1/s", "b:5/s a:7/s"), ("1/s", "b:5/s a:7/s")),
            (("1/s", "a:5/s"), ("1/s", "a:5/s b:5/s c:5/s"), ("1/s", "a:5/s c:5/s")),
            (("1/s", "a:5/s b:5/s c:6/s"), ("1/s", "c:7/s"), ("1/s", "c:6/s")),
            (("3/s", "a:5/s b:5/s"), ("2/s", "b:5/s c:5/s"), ("3/s", "b:5/s c:5/s")),
        ] {
            let edit = difference(&old, &text(sent)).unwrap();
            let once = apply(&edit, Some(&text(current)), Some(&domain)).unwrap();
            assert_eq!(once, text(expected), "{sent:?}");
            assert_eq!(apply(&edit, Some(&once), Some(&domain)).unwrap(), once, "{sent:?}");
        }
    }

    #[test]
    fn only_new_rules_bring_back_a_removed_domain() {
        let [removal, rules] =
            [("1/s", ""), ("2/s", "a:5/s")].map(|new| difference(&text(("1/s", "a:5/s")), &text(new)));
        assert!(apply(&removal.unwrap(), None, None).is_err());
        assert_eq!(apply(&rules.unwrap(), None, None).unwrap(), text(("2/s", "")));
    }
}
