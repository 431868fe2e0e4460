//! Keeps the token of a watch stream alive while the stream has a watch.

use futures::future::BoxFuture;
use holdfast_login::Identified;
use holdfast_state::watch::{Delivery, DeliveryKind};
use std::convert::Infallible;
use std::sync::Arc;
use std::task::Context;

pub(super) struct TokenKeeper {
    watches: usize,
    /// `None` if the stream has no token.
    extension: Option<BoxFuture<'static, Infallible>>,
}

impl TokenKeeper {
    pub(super) fn new(by_token: Option<Arc<Identified>>) -> TokenKeeper {
        TokenKeeper {
            watches: 0,
            extension: by_token
                .map(|identity| Box::pin(async move { identity.keep_token_alive().await }) as _),
        }
    }

    /// Counts the beginning or the end of a watch, if the delivery announces one.
    pub(super) fn record_delivery(&mut self, delivery: &Delivery) {
        match delivery.kind {
            DeliveryKind::Created => self.watches += 1,
            DeliveryKind::Canceled { .. } => self.watches = self.watches.saturating_sub(1),
            DeliveryKind::Rejected { .. }
            | DeliveryKind::Events { .. }
            | DeliveryKind::Progress => {}
        }
    }

    /// Extends the token if that is due, and wakes the stream for the next time.
    pub(super) fn poll(&mut self, context: &mut Context<'_>) {
        if let Some(extension) = self.extension.as_mut().filter(|_| self.watches > 0) {
            let _ = extension.as_mut().poll(context);
        }
    }
}
