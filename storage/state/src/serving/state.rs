//! The states of a tenant.

/// What a tenant serves. [`ServingState::check`] has the table.
///
/// ```text
///       set by the platform                       set by the tenant's root
///
///   ReadOnly, Suspended <──────> ┌────────┐ ───> Copying ───> Following ──┐
///                                │        │ <─────────────────────────────┘
///         FencedForMove <──────> │ Active │ <──> RollingBack
///               ↓                │        │
///           Elsewhere ─────────> └────────┘ <──> FencedForMigration
/// ```
///
/// A tenant has two independent states, called *halves*: one set by the platform, and one by the
/// tenant's root. For example, the platform can suspend a tenant that imports. A request must be
/// permitted in both. The platform's half changes as soon as a member reaches the command in the
/// log. The tenant's half changes only after the tenant's earlier commands, which may still wait in
/// its backlog.
///
/// A *fence* stops a source whose keys go to a target, so that only one of them accepts writes.
///
/// The diagram omits `AwaitingRollback`. When the platform resets a damaged tenant, it creates a
/// replacement whose own half begins in that state. The tenant's root leaves it by committing a
/// rollback: `AwaitingRollback`, then `RollingBack`, then `Active`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum ServingState {
    /// It serves all requests.
    Active,
    /// The platform has stopped its writes. Leases are renewed, and expire.
    ///
    /// As the `Default`, this is only the placeholder in a `PlatformContext` that is not filled in
    /// yet. A new tenant is `Active`.
    #[default]
    ReadOnly,
    /// The platform has frozen or deleted it. The time of leases stops.
    Suspended,
    /// It is the source of a move, and does not know yet which side will serve.
    FencedForMove,
    /// It has moved away, or it is the target's copy and has not opened.
    Elsewhere,
    /// An import copies the history, so the keys are in no state that its source ever had.
    Copying,
    /// An import follows its source, which may have later writes.
    Following,
    /// A committed rollback replaces its contents.
    RollingBack,
    /// It is the source of a migration, whose target may have later writes.
    FencedForMigration,
    /// The platform has reset it, because no member had a good copy. Only `RollingBack` follows.
    AwaitingRollback,
}

impl ServingState {
    /// All states, in the order of their declaration.
    pub const ALL: [ServingState; 10] = [
        ServingState::Active,
        ServingState::ReadOnly,
        ServingState::Suspended,
        ServingState::FencedForMove,
        ServingState::Elsewhere,
        ServingState::Copying,
        ServingState::Following,
        ServingState::RollingBack,
        ServingState::FencedForMigration,
        ServingState::AwaitingRollback,
    ];
}
