//! Decides which tenant a Tenant object gets, among all that have had its namespace and name.
//!
//! An empty tenant in the place of a *predecessor* would make a control plane tear down its
//! workloads. But a namespace that was created again may have another owner, who must not get the
//! data. So the object waits until its author chooses, or the platform consents.
//!
//! No decision has a second effect if it is left in Git: a consent names the UID of a namespace,
//! and a choice names a [`Binding::id`], which each adoption changes.

use super::binding::Binding;

/// What the author and the platform have said.
#[derive(Clone, Copy, Default)]
pub(super) struct Wishes<'a> {
    pub(super) namespace_uid: &'a str,
    /// The id of the predecessor that the author wants.
    pub(super) adopt: &'a str,
    /// The ids of the predecessors that the author does not want.
    pub(super) start_empty: &'a [&'a str],
    /// The platform's consent for the whole namespace. It omits the tenants that were set aside, or
    /// that a namespace in between has not adopted. They may be those of an earlier owner.
    pub(super) has_consent: bool,
    /// The names of the tenants that the platform has assigned to this namespace one by one.
    pub(super) assigned: &'a [String],
}

/// The numbers are positions among the bindings.
#[derive(Debug, PartialEq)]
pub(super) enum Decision {
    /// Set all tenants aside, and create an empty one.
    Create,
    /// Serve this tenant, which the namespace has already, and set the others aside.
    Keep(usize),
    /// Give this tenant to the namespace, and set the others aside.
    Adopt(usize),
    /// A decision about `predecessor` is missing. Meanwhile, `own` is maintained.
    Wait {
        own: Option<usize>,
        predecessor: usize,
    },
}

impl Wishes<'_> {
    pub(super) fn may_adopt(&self, binding: &Binding) -> bool {
        let next = binding.ownership.next_namespace_uid.as_deref();
        let is_next = next.is_none_or(|uid| uid == self.namespace_uid);
        binding.ownership.namespace_uid == self.namespace_uid
            || self.assigned.contains(&binding.tenant_name)
            || (self.has_consent && is_next && !binding.ownership.is_set_aside)
    }
}

pub(super) fn decide(bindings: &[Binding], wishes: Wishes<'_>) -> Decision {
    let select = |test: &dyn Fn(&Binding) -> bool| {
        Vec::from_iter((0..bindings.len()).filter(|at| test(&bindings[*at])))
    };
    let owned = select(&|it| it.serves(wishes.namespace_uid));
    let own = owned.first().copied().filter(|_| owned.len() == 1);
    if let [chosen] = select(&|it| it.id() == wishes.adopt)[..] {
        return match wishes.may_adopt(&bindings[chosen]) {
            true => Decision::Adopt(chosen),
            false => Decision::Wait {
                own,
                predecessor: chosen,
            },
        };
    }
    let is_settled = |it: &Binding| {
        it.ownership.is_set_aside
            || wishes.start_empty.contains(&&*it.id())
            || (own.is_some() && it.is_deleted())
    };
    let open = select(&|it| {
        it.serves(wishes.namespace_uid)
            || wishes.assigned.contains(&it.tenant_name)
            || !is_settled(it)
    });
    match (own, open.iter().copied().find(|at| Some(*at) != own)) {
        (None, None) => Decision::Create,
        (Some(own), None) => Decision::Keep(own),
        (None, Some(only))
            if open.len() == 1
                && !bindings[only].is_deleted()
                && wishes.may_adopt(&bindings[only]) =>
        {
            Decision::Adopt(only)
        }
        (own, Some(predecessor)) => Decision::Wait { own, predecessor },
    }
}

/// The tenants that objects or clusters show for a name, and that the author has not given up.
/// `annotated` is an id, so that a choice about a predecessor still counts when that is gone.
pub(super) fn open_traces(
    mut names: Vec<String>,
    annotated: Option<&str>,
    wishes: Wishes<'_>,
) -> Vec<String> {
    if let Some(id) = annotated {
        names.retain(|name| name != tenant_name(id));
        names.push(id.to_owned());
    }
    names.retain(|name| !wishes.start_empty.contains(&name.as_str()));
    names
}

pub(super) fn tenant_name(id: &str) -> &str {
    id.split('.').next().unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::Decision::{Adopt, Create, Keep};
    use super::*;

    const NONE: Wishes<'static> = Wishes {
        namespace_uid: "new",
        adopt: "",
        start_empty: &[],
        has_consent: false,
        assigned: &[],
    };
    const CONSENT: Wishes<'static> = Wishes {
        has_consent: true,
        ..NONE
    };
    const ADOPT: Wishes<'static> = Wishes {
        adopt: "a.0",
        ..NONE
    };
    const EMPTY: Wishes<'static> = Wishes {
        start_empty: &["a.0"],
        ..NONE
    };

    /// The tenants a, b and so on, in namespaces with these UIDs.
    fn tenants(uids: &[&str]) -> Vec<Binding> {
        let of = |(uid, name): (&&str, char)| {
            let mut binding = Binding::new("shop", "db", 0);
            binding.tenant_name = name.to_string();
            binding.ownership.namespace_uid = uid.to_string();
            binding
        };
        uids.iter().zip('a'..).map(of).collect()
    }

    fn wait(own: Option<usize>) -> Decision {
        Decision::Wait {
            own,
            predecessor: 0,
        }
    }

    fn decisions(bindings: &[Binding]) -> [Decision; 4] {
        [NONE, CONSENT, ADOPT, EMPTY].map(|wishes| decide(bindings, wishes))
    }

    #[test]
    fn a_new_namespace_adopts_only_with_consent_and_starts_empty_only_by_choice() {
        assert_eq!(
            decisions(&tenants(&["old"])),
            [wait(None), Adopt(0), wait(None), Create]
        );
        assert_eq!(
            decisions(&tenants(&["new"])),
            [Keep(0), Keep(0), Adopt(0), Keep(0)]
        );
        assert_eq!(decide(&[], NONE), Create);
    }

    #[test]
    fn a_deleted_tenant_returns_only_by_choice_and_a_choice_works_once() {
        let mut all = tenants(&["new"]);
        all[0].purged_at_unix = Some(1);
        assert_eq!(decisions(&all), [wait(None), wait(None), Adopt(0), Create]);
        all[0].ownership.adoptions = 1;
        assert_eq!(decisions(&all), [None; 4].map(wait));
    }

    #[test]
    fn a_predecessor_that_appears_late_is_reported_and_replaces_nothing() {
        assert_eq!(decide(&tenants(&["old", "new"]), CONSENT), wait(Some(1)));
        assert_eq!(decide(&tenants(&["old", "old"]), CONSENT), wait(None));
        assert_eq!(
            decisions(&tenants(&["new", "new"])),
            [wait(None), wait(None), Adopt(0), wait(None)]
        );
    }

    #[test]
    fn a_tenant_that_was_set_aside_needs_its_own_consent_and_a_choice() {
        let (mut all, assigned) = (tenants(&["old", "new"]), &["a".to_owned()]);
        all[0].ownership.is_set_aside = true;
        assert_eq!(decide(&all, CONSENT), Keep(1));
        assert_eq!(
            decide(
                &all,
                Wishes {
                    has_consent: true,
                    ..ADOPT
                }
            ),
            wait(Some(1))
        );
        assert_eq!(decide(&all, Wishes { assigned, ..EMPTY }), wait(Some(1)));
        assert_eq!(decide(&all, Wishes { assigned, ..ADOPT }), Adopt(0));
    }

    #[test]
    fn the_consent_for_all_omits_a_tenant_that_a_namespace_in_between_has_not_adopted() {
        let (mut all, assigned) = (tenants(&["old"]), &["a".to_owned()]);
        all[0].ownership.next_namespace_uid = Some("new".to_owned());
        assert_eq!(decide(&all, CONSENT), Adopt(0));
        all[0].ownership.next_namespace_uid = Some("between".to_owned());
        assert_eq!(decide(&all, CONSENT), wait(None));
        assert_eq!(decide(&all, Wishes { assigned, ..NONE }), Adopt(0));
    }

    #[test]
    fn a_question_stays_open_when_the_grace_period_of_the_predecessor_ends() {
        assert_eq!(open_traces(Vec::new(), Some("a.0"), NONE), ["a.0"]);
        assert_eq!(open_traces(Vec::new(), Some("a.1"), EMPTY), ["a.1"]);
        assert!(open_traces(vec!["a".to_owned()], Some("a.0"), EMPTY).is_empty());
    }
}
