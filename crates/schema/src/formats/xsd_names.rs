//! Checks the names and patterns in an XML Schema. The library skips elements that it does not know and patterns that
//! it cannot read, and finds a reference to nothing only when a body has that part, so a misspelt schema would accept
//! or refuse the wrong bodies.

use std::collections::BTreeSet;

use uppsala::{Document, Element, NodeId, XS_NAMESPACE, XsdRegex};

use crate::definition::Mistake;

/// The elements of XML Schema 1.0, except those that load other documents.
const ELEMENTS: &str = "all annotation any anyAttribute attribute attributeGroup choice complexContent complexType \
    element enumeration extension field fractionDigits group key keyref length list maxExclusive maxInclusive \
    maxLength minExclusive minInclusive minLength notation pattern restriction schema selector sequence simpleContent \
    simpleType totalDigits union unique whiteSpace";

const BUILT_IN_TYPES: &str = "ENTITIES ENTITY ID IDREF IDREFS NCName NMTOKEN NMTOKENS NOTATION Name QName \
    anySimpleType anyType anyURI base64Binary boolean byte date dateTime decimal double duration float gDay gMonth \
    gMonthDay gYear gYearMonth hexBinary int integer language long negativeInteger nonNegativeInteger \
    nonPositiveInteger normalizedString positiveInteger short string time token unsignedByte unsignedInt unsignedLong \
    unsignedShort";

/// The kind of definition that an attribute of this element refers to.
fn referred_kind<'a>(element: &'a str, attribute: &str) -> Option<&'a str> {
    match attribute {
        "type" | "base" | "itemType" | "memberTypes" => Some("type"),
        "ref" | "substitutionGroup" => Some(element),
        _ => None,
    }
}

/// All elements in the order of the text, without the contents of annotations.
fn elements<'a>(document: &'a Document<'a>) -> impl Iterator<Item = (NodeId, &'a Element<'a>)> {
    let mut rest = Vec::from_iter(document.document_element());
    std::iter::from_fn(move || {
        loop {
            let node = rest.pop()?;
            let Some(element) = document.element(node) else { continue };
            if element.name.local_name != "annotation" {
                rest.extend(document.children(node).into_iter().rev());
            }
            return Some((node, element));
        }
    })
}

/// The namespace of a prefix at an element; empty for none.
fn namespace<'a>(document: &'a Document<'a>, node: NodeId, prefix: &str) -> &'a str {
    let around = std::iter::successors(Some(node), |node| document.parent(*node));
    let mut declared =
        around.filter_map(|node| document.element(node)).flat_map(|at| &at.namespace_declarations);
    declared.find(|(known, _)| known == prefix).map_or("", |(_, namespace)| namespace)
}

/// Refuses unknown elements, bad patterns, and references to what the document does not define.
pub(super) fn check<'a>(document: &'a Document<'a>) -> Result<(), Mistake> {
    let root = document.document_element();
    let target = root.and_then(|root| document.get_attribute(root, "targetNamespace")).unwrap_or_default();
    let global = elements(document).filter(|(node, _)| document.parent(*node) == root);
    let defined: BTreeSet<(&str, &str)> = global
        .filter_map(|(_, element)| {
            let kind = &*element.name.local_name;
            Some((if kind.ends_with("Type") { "type" } else { kind }, element.get_attribute("name")?))
        })
        .collect();
    for (node, element) in elements(document) {
        let refuse = |reason: String| Err(Mistake::new(Some(document.node_line(node)), reason));
        let name = &*element.name.local_name;
        if matches!(name, "include" | "import" | "redefine" | "override") {
            return refuse(format!(
                "expected a schema in one document, got {name}; files and URLs are never loaded"
            ));
        }
        if element.name.namespace_uri.as_deref() != Some(XS_NAMESPACE) || !has_word(ELEMENTS, name) {
            return refuse(format!(
                "expected an element of XML Schema 1.0, got '{}'",
                element.name.prefixed_name()
            ));
        }
        if name == "pattern"
            && let Some(Err(problem)) = element.get_attribute("value").map(XsdRegex::compile)
        {
            return refuse(format!("expected a pattern: {problem}"));
        }
        for attribute in element.attributes.iter().filter(|attribute| attribute.name.namespace_uri.is_none())
        {
            let Some(kind) = referred_kind(name, &attribute.name.local_name) else { continue };
            for reference in attribute.value.split_whitespace() {
                let (prefix, local) = reference.split_once(':').unwrap_or(("", reference));
                let is_known = match namespace(document, node, prefix) {
                    XS_NAMESPACE => kind == "type" && has_word(BUILT_IN_TYPES, local),
                    namespace => namespace == target && defined.contains(&(kind, local)),
                };
                if !is_known {
                    return refuse(format!("there is no {kind} '{reference}'"));
                }
            }
        }
    }
    Ok(())
}

fn has_word(words: &str, word: &str) -> bool {
    words.split(' ').any(|known| known == word)
}

/// The line of the first element that has an attribute whose value an error quotes.
pub(super) fn line_of_quoted<'a>(document: &'a Document<'a>, error: &str) -> Option<usize> {
    error.split('\'').skip(1).step_by(2).find_map(|quoted| {
        let has_it =
            |element: &Element<'_>| element.attributes.iter().any(|attribute| attribute.value == quoted);
        elements(document).find(|(_, element)| has_it(element)).map(|(node, _)| document.node_line(node))
    })
}
