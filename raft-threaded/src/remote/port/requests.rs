//! Passes the work of a port to the thread of its replica.

use std::sync::Arc;

use bytes::Bytes;
use raft_core::remote::{Absence, Failure, Order, Response, Work};
use serde::Serialize;
use serde::de::DeserializeOwned;
use tracing::info;

use super::backend::Owner;
use super::event_loop::Driver;
use super::{jobs, orders};
use crate::runtime::group::SendMachine;
use crate::runtime::group::calls::Call;
use crate::runtime::group::replies::{Completion, Waiter};
use crate::runtime::request::Request;
use crate::types::error::ClientError;

impl<S: SendMachine<Query: Serialize + DeserializeOwned>> Driver<S> {
    /// Passes work on, or returns its response if that is impossible or needs no replica.
    pub(super) fn pass_on(&mut self, work: Work) -> Result<(), Response> {
        if let Some(Order::Host(request)) = work.order() {
            return Err(self.answer_for_host(&work, request));
        }
        let absent = |absence: Absence| Response::failed(absence.failure(), absence);
        let client = self.replicas.owner.client(work.group()).map_err(absent)?;
        let call = if let Some(order) = work.order() {
            self.order(&work, order)?
        } else {
            let work = work.decode::<S>()?;
            let done = self.completion(&work, |response| response);
            Call::Remote(work.into(), done)
        };
        // A call that was not accepted has no effect.
        client
            .put(call)
            .map_err(|error| Response::failed(Failure::NotDone, error))?;
        self.to_wake = Some(client);
        Ok(())
    }

    fn answer_for_host(&mut self, work: &Work, request: &Bytes) -> Response {
        let Owner::Host(host) = &self.replicas.owner else {
            return Response::failed(
                Failure::NotHere,
                "this order is for a host of many groups, not for a server",
            );
        };
        let (request, part) = match crate::remote::jobs::Request::decode(request) {
            Ok(decoded) => decoded,
            Err(error) => {
                let why = format!(
                    "the host cannot read the order: {error}; run the same version on both"
                );
                return Response::failed(Failure::NotHere, why);
            }
        };
        if let Some(job) = &request.job
            && let Some(peer) = self.peers.get(&work.id().link())
        {
            jobs::log(job, peer.from);
        }
        let state = self.jobs.answer(host, request, part);
        Response::value(
            &(),
            &serde_json::to_vec(&state).expect("a state has an encoding"),
        )
    }

    fn order(&self, work: &Work, order: &Order) -> Result<Call<S>, Response> {
        if (order.has_effect() || matches!(order, Order::Snapshot | Order::Record(None)))
            && let Some(peer) = self.peers.get(&work.id().link())
        {
            info!(client = %peer.from, ?order, "a remote administrator gave an order");
        }
        if let Some(op) = orders::operation(order.clone())? {
            let waiter = Waiter::Admin(self.completion(work, orders::response));
            return Ok(match work.cluster() {
                Some(cluster) => Call::InCluster(cluster, Request::Admin(op), waiter),
                None => Call::Request(Request::Admin(op), waiter),
            });
        }
        let counts = Arc::clone(&self.counts);
        let followed = self.replicas.followed.get(&work.group());
        let roster = followed
            .map(|followed| Arc::clone(&followed.subscription.state().roster))
            .unwrap_or_default();
        let respond = move |status| {
            Response::value(
                &*roster,
                &serde_json::to_vec(&counts.added_to(status)).unwrap_or_default(),
            )
        };
        Ok(Call::Status(self.completion(work, respond)))
    }

    /// Returns a completion that passes a result to the thread of this port, which calls `respond`.
    fn completion<Q, T: Send + 'static>(
        &self,
        work: &Work<Q>,
        respond: impl FnOnce(T) -> Response<S::Reply> + Send + 'static,
    ) -> Completion<T> {
        let id = work.id();
        let is_bound = work.cluster().is_some();
        let results = self.to_results.clone();
        let wakeup = Arc::clone(&self.replicas.wakeup);
        Completion::call(move |result| {
            let encode = move || match result {
                Ok(result) => respond(result).encode::<S>(),
                Err(ClientError::NoCluster { .. }) if is_bound => Response::other_cluster(),
                Err(error) => Response::failed(orders::failure(&error), error),
            };
            // The port may be closed.
            let _ = results.send((id, Box::new(encode)));
            wakeup.notify();
        })
    }
}
