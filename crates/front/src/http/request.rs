//! Parses and validates the JSON bodies of the client API.
//!
//! ```json
//! {"domain": "api", "attributes": {"path": "/login", "ip": "203.0.113.7"}, "cost": 1, "request_id": "7f3a"}
//! ```
//!
//! `attributes` is an object, or a list of `[name, value]` pairs or of `{"name", "value"}` objects, which may carry raw
//! bytes as `value_base64`. `descriptors` in its place is a list of `{"attributes", "cost"}` that are charged together or
//! not at all. `{"checks": [...]}` is a batch of such bodies, each decided on its own, in order.
//!
//! A value is a string, an integer or a boolean: `7` and `"7"` name the same counter. An attribute whose value is
//! `null` is absent.
//!
//! Invalid input is an error that names the field. Nothing is guessed, truncated or ignored.

use std::borrow::Cow;
use std::time::Duration;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use leasehold_decide::{CallerLimit, CheckOptions};
use leasehold_limit::check::{Attribute, Descriptor, Request};
use leasehold_limit::rules::RULES_MAX;

use super::json::{Json, Path};
use crate::{CheckError, Decider, bounds};

/// One check, borrowing its strings from the request body.
pub(super) struct Check<'a> {
    domain: Cow<'a, str>,
    descriptors_sent: Vec<ParsedDescriptor<'a>>,
    request_id: Option<Cow<'a, str>>,
    limits: Vec<CallerLimit<'a>>,
    mode: Mode,
}

/// One descriptor of a check.
struct ParsedDescriptor<'a> {
    attributes: Attributes<'a>,
    cost: u64,
}

type Pair<'a> = (Cow<'a, str>, Cow<'a, [u8]>);
type Attributes<'a> = Vec<Pair<'a>>;

/// A body of `/v1/check` or `/v1/peek`.
pub(super) enum Body<'a> {
    One(Check<'a>),
    /// An invalid item does not fail the other items.
    Batch(Vec<Result<Check<'a>, CheckError>>),
}

/// A body of `/v1/reset`.
pub(super) struct Reset<'a> {
    pub(super) domain: Cow<'a, str>,
    pub(super) rule: Option<Cow<'a, str>>,
    attributes: Attributes<'a>,
}

/// Whether a request consumes tokens.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Mode {
    /// Consumes tokens, unless the cost is 0.
    Check,
    /// Consumes nothing. A cost other than 0 is refused.
    Peek,
}

/// Reads a body of `/v1/check` or `/v1/peek`.
///
/// # Errors
/// [`CheckError::Invalid`] names the field and the fix.
pub(super) fn parse(body: &[u8], mode: Mode) -> Result<Body<'_>, CheckError> {
    let json = Json::parse(body)?;
    if !json.has("checks") {
        return Check::parse(json, mode).map(Body::One);
    }
    let [checks] = json.fields(&Path::Root, ["checks"])?;
    let at = Path::Root.field("checks");
    let checks = checks.ok_or_else(|| at.missing_error("a list of checks"))?;
    let checks = checks.list(&at, bounds::BATCH_MAX, "checks")?;
    if checks.is_empty() {
        return Err(bounds::invalid("checks", "it is empty; send at least one check"));
    }
    Ok(Body::Batch(checks.into_iter().map(|check| Check::parse(check, mode)).collect()))
}

impl<'a> Check<'a> {
    pub(super) fn parse(json: Json<'a>, mode: Mode) -> Result<Self, CheckError> {
        Self::of(
            json.fields(
                &Path::Root,
                ["domain", "attributes", "cost", "descriptors", "request_id", "limits"],
            )?,
            mode,
        )
    }

    /// Reads a body of `/v1/report` or `/v1/refund`, and the rule that it names.
    ///
    /// # Errors
    /// [`CheckError::Invalid`] names the field and the fix.
    pub(super) fn parse_usage(body: &'a [u8]) -> Result<(Self, Option<Cow<'a, str>>), CheckError> {
        let known = ["domain", "attributes", "cost", "descriptors", "request_id", "limits", "rule"];
        let [check @ .., rule] = Json::parse(body)?.fields(&Path::Root, known)?;
        let rule = rule.map(|rule| rule.text(&Path::Root.field("rule"))).transpose()?;
        Ok((Self::of(check, Mode::Check)?, rule))
    }

    /// Reads a body of `/v1/reserve`, and whether it asks for concurrency slots only.
    pub(super) fn parse_reservation(body: &'a [u8]) -> Result<(Self, bool), CheckError> {
        let known = ["domain", "attributes", "cost", "descriptors", "request_id", "limits", "slots_only"];
        let [check @ .., slots_only] = Json::parse(body)?.fields(&Path::Root, known)?;
        let slots_only = match slots_only {
            None => false,
            Some(Json::Bool(flag)) => flag,
            Some(other) => {
                return Err(Path::Root.field("slots_only").wrong_value_error("true or false", other.kind()));
            }
        };
        Ok((Self::of(check, Mode::Check)?, slots_only))
    }

    fn of(fields: [Option<Json<'a>>; 6], mode: Mode) -> Result<Self, CheckError> {
        let root = Path::Root;
        let [domain, attributes, cost, descriptors, request_id, limits] = fields;
        let domain = domain_of(domain)?;
        let descriptors_sent = match descriptors {
            None => vec![ParsedDescriptor::parse(&root, attributes, cost, mode)?],
            Some(_) if attributes.is_some() || cost.is_some() => {
                let message = "it cannot be combined with attributes or cost; put those into each descriptor";
                return Err(bounds::invalid("descriptors", message));
            }
            Some(list) => descriptors_of(list, &root.field("descriptors"), mode)?,
        };
        let request_id = request_id.map(|id| id.text(&root.field("request_id"))).transpose()?;
        if let Some(id) = &request_id {
            bounds::request_id(id)?;
        }
        Ok(Self {
            domain,
            descriptors_sent,
            request_id,
            limits: limits.map(limits_of).transpose()?.unwrap_or_default(),
            mode,
        })
    }

    pub(super) fn options(&self, budget: Option<Duration>) -> CheckOptions<'_> {
        CheckOptions::within(budget).with_limits(&self.limits).peeking(self.mode == Mode::Peek)
    }

    /// Sets the request id from the `Idempotency-Key` header.
    ///
    /// # Errors
    /// The id is invalid, or the body has a different one.
    pub(super) fn set_request_id(&mut self, id: &'a str) -> Result<(), CheckError> {
        bounds::request_id(id)?;
        match &self.request_id {
            Some(own) if own != id => Err(bounds::invalid(
                "request_id",
                "it differs from the header Idempotency-Key; send one of them",
            )),
            Some(_) => Ok(()),
            None => {
                self.request_id = Some(Cow::Borrowed(id));
                Ok(())
            }
        }
    }

    pub(super) fn is_peek(&self) -> bool {
        self.descriptors_sent.iter().all(|descriptor| descriptor.cost == 0)
    }

    /// The request to decide.
    ///
    /// # Errors
    /// The attributes exceed a size limit.
    pub(super) fn request<D: Decider>(&self, decider: &D) -> Result<Request<'_>, CheckError> {
        let several = self.descriptors_sent.len() > 1;
        let mut descriptors = Vec::with_capacity(self.descriptors_sent.len());
        for (index, descriptor) in self.descriptors_sent.iter().enumerate() {
            let attributes = borrow(&descriptor.attributes);
            if several {
                bounds::attributes(format_args!("descriptors[{index}].attributes"), &attributes)?;
            } else {
                bounds::attributes("attributes", &attributes)?;
            }
            descriptors.push(Descriptor { attributes, cost: descriptor.cost, limit_override: None });
        }
        // A peek charges nothing, so it needs no deduplication.
        let request_id = match &self.request_id {
            Some(id) if !self.is_peek() => Some(decider.request_id(&self.domain, id)),
            Some(_) | None => None,
        };
        Ok(Request { domain: &self.domain, descriptors, request_id })
    }
}

fn borrow<'s>(attributes: &'s Attributes<'_>) -> Vec<Attribute<'s>> {
    attributes.iter().map(|(name, value)| Attribute { name, value }).collect()
}

impl<'a> ParsedDescriptor<'a> {
    fn parse(
        at: &Path<'_>,
        attributes: Option<Json<'a>>,
        cost: Option<Json<'a>>,
        mode: Mode,
    ) -> Result<Self, CheckError> {
        let attributes = attributes_of(attributes, &at.field("attributes"))?;
        let at_cost = at.field("cost");
        let cost = cost.map(|cost| cost.unsigned(&at_cost)).transpose()?;
        let cost = match (mode, cost) {
            (Mode::Check, cost) => cost.unwrap_or(1),
            (Mode::Peek, None | Some(0)) => 0,
            (Mode::Peek, Some(_)) => {
                let message = "this call charges nothing; leave it out and compare with remaining";
                return Err(bounds::invalid(at_cost.to_string(), message));
            }
        };
        Ok(Self { attributes, cost })
    }
}

impl<'a> Reset<'a> {
    /// Reads a body of `/v1/reset`.
    ///
    /// # Errors
    /// [`CheckError::Invalid`] names the field and the fix.
    pub(super) fn parse(body: &'a [u8]) -> Result<Self, CheckError> {
        let root = Path::Root;
        let [domain, attributes, rule] =
            Json::parse(body)?.fields(&root, ["domain", "attributes", "rule"])?;
        let reset = Self {
            domain: domain_of(domain)?,
            rule: rule.map(|rule| rule.text(&root.field("rule"))).transpose()?,
            attributes: attributes_of(attributes, &root.field("attributes"))?,
        };
        if reset.rule.as_deref() == Some("") {
            return Err(bounds::invalid("rule", "it is empty; name a rule or leave it out for all of them"));
        }
        // With only `null` values it would reset the counters that all callers share.
        bounds::nonempty_attributes("attributes", &reset.attributes())?;
        bounds::attributes("attributes", &reset.attributes())?;
        Ok(reset)
    }

    pub(super) fn attributes(&self) -> Vec<Attribute<'_>> {
        borrow(&self.attributes)
    }
}

/// Reads `{"rule": "5/min", "other": {"limit": "10/s", "burst": 50}}`.
fn limits_of(json: Json<'_>) -> Result<Vec<CallerLimit<'_>>, CheckError> {
    let (all, mut limits) = (Path::Root.field("limits"), Vec::new());
    for (rule, value) in json.members(&all, RULES_MAX)? {
        let at = all.field(&rule);
        let [limit, burst] = if matches!(value, Json::Object(_)) {
            value.fields(&at, ["limit", "burst"])?
        } else {
            [Some(value), None]
        };
        let limit =
            limit.ok_or_else(|| at.field("limit").missing_error("a rate such as 500/min"))?.scalar(&at)?;
        let burst = burst.map(|burst| burst.unsigned(&at.field("burst"))).transpose()?;
        limits.push(CallerLimit::new(rule, limit, burst));
    }
    Ok(limits)
}

pub(super) fn domain_of(json: Option<Json<'_>>) -> Result<Cow<'_, str>, CheckError> {
    let at = Path::Root.field("domain");
    let domain = json.ok_or_else(|| at.missing_error("the domain of the rules to apply"))?.text(&at)?;
    bounds::domain(&domain)?;
    Ok(domain)
}

fn descriptors_of<'a>(
    json: Json<'a>,
    at: &Path<'_>,
    mode: Mode,
) -> Result<Vec<ParsedDescriptor<'a>>, CheckError> {
    let list = json.list(at, bounds::DESCRIPTORS_MAX, "descriptors")?;
    if list.is_empty() {
        return Err(bounds::invalid(at.to_string(), "it is empty; send at least one descriptor"));
    }
    let mut descriptors_sent = Vec::with_capacity(list.len());
    for (index, item) in list.into_iter().enumerate() {
        let at = at.index(index);
        let [attributes, cost] = item.fields(&at, ["attributes", "cost"])?;
        descriptors_sent.push(ParsedDescriptor::parse(&at, attributes, cost, mode)?);
    }
    Ok(descriptors_sent)
}

fn attributes_of<'a>(json: Option<Json<'a>>, at: &Path<'_>) -> Result<Attributes<'a>, CheckError> {
    let json = json.ok_or_else(|| at.missing_error("an object of names and values"))?;
    let kind = json.kind();
    if json.is_empty() {
        return Err(bounds::invalid(at.to_string(), "it is empty; send at least one name and value"));
    }
    if let Json::Object(fields) = json {
        let field = |(name, value): (Cow<'a, str>, Json<'a>)| {
            Ok(value_of(value, &at.field(&name))?.map(|value| (name, value)))
        };
        fields.into_iter().map(field).filter_map(Result::transpose).collect()
    } else if let Json::List(items) = json {
        let item = |(index, item)| attribute_of(item, &at.index(index));
        items.into_iter().enumerate().map(item).filter_map(Result::transpose).collect()
    } else {
        Err(at.wrong_value_error("an object of names and values, or a list of pairs", kind))
    }
}

fn value_of<'a>(json: Json<'a>, at: &Path<'_>) -> Result<Option<Cow<'a, [u8]>>, CheckError> {
    if matches!(json, Json::Null) { Ok(None) } else { json.scalar(at).map(bytes_of).map(Some) }
}

/// One item of an attribute list: a pair, or an object. `None` if its value is `null`.
fn attribute_of<'a>(item: Json<'a>, at: &Path<'_>) -> Result<Option<Pair<'a>>, CheckError> {
    let has_value = item.has("value") || item.has("value_base64");
    let item = match item.pair() {
        Ok([name, value]) => {
            let name = name.text(&at.index(0))?;
            return Ok(value_of(value, &at.index(1))?.map(|value| (name, value)));
        }
        Err(item @ Json::List(_)) => return Err(at.wrong_value_error("a pair [name, value]", item.kind())),
        Err(item) => item,
    };
    let [name, value, encoded] = item.fields(at, ["name", "value", "value_base64"])?;
    let at_name = at.field("name");
    let name = name.ok_or_else(|| at_name.missing_error("the attribute's name"))?.text(&at_name)?;
    let at_encoded = at.field("value_base64");
    let value = match (value, encoded) {
        (Some(value), None) => bytes_of(value.scalar(&at.field("value"))?),
        (None, Some(encoded)) => decode(&encoded.text(&at_encoded)?, &at_encoded)?,
        (Some(_), Some(_)) => {
            return Err(bounds::invalid(
                at_encoded.to_string(),
                "it cannot be combined with value; send one of them",
            ));
        }
        (None, None) if has_value => return Ok(None),
        (None, None) => {
            return Err(at.field("value").missing_error("a string, or raw bytes as value_base64"));
        }
    };
    Ok(Some((name, value)))
}

fn decode<'a>(encoded: &str, at: &Path<'_>) -> Result<Cow<'a, [u8]>, CheckError> {
    STANDARD.decode(encoded).map(Cow::Owned).map_err(|_| {
        bounds::invalid(at.to_string(), "it is not base64; use the standard alphabet with padding")
    })
}

fn bytes_of(text: Cow<'_, str>) -> Cow<'_, [u8]> {
    match text {
        Cow::Borrowed(text) => Cow::Borrowed(text.as_bytes()),
        Cow::Owned(text) => Cow::Owned(text.into_bytes()),
    }
}
