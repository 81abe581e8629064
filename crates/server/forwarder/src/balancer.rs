//! The gateway's load balancer: chooses the endpoint for each connection, by SRV priority and
//! weight.

use std::cmp::Reverse;

use urls::Url;

/// Weights are multiplied by this factor, and a result of 0 is raised to 1. A record with weight 0
/// therefore gets a very small share if other records have a weight, as RFC 2782 recommends.
const WEIGHT_FACTOR: i64 = 100;

/// A member to which connections are forwarded.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Endpoint {
    /// The member's host and port. The scheme is ignored.
    pub url: Url,
    /// The SRV priority. Only the active endpoints with the lowest value get connections.
    pub priority: u16,
    /// The endpoint's relative share of connections, among those with the same priority.
    pub weight: u16,
}

impl Endpoint {
    /// Creates an endpoint with the priority and weight of its SRV record. Pass 0 for both if it
    /// has none.
    #[must_use]
    pub fn new(url: Url, priority: u16, weight: u16) -> Self {
        Self { url, priority, weight }
    }
}

/// A load balancer that uses smooth weighted round-robin. On each choice, every eligible endpoint
/// gains its weight as credit. The endpoint with the most credit is chosen, and the total weight is
/// subtracted from its credit.
pub(crate) struct EndpointBalancer(Vec<WeightedEndpoint>);

struct WeightedEndpoint {
    priority: u16,
    weight: i64,
    credit: i64,
    is_active: bool,
}

impl EndpointBalancer {
    /// Creates a balancer with all endpoints active. The other methods identify an endpoint by its
    /// index in `endpoints`.
    pub(crate) fn new(endpoints: &[Endpoint]) -> Self {
        let weighted = |endpoint: &Endpoint| WeightedEndpoint {
            priority: endpoint.priority,
            weight: (i64::from(endpoint.weight) * WEIGHT_FACTOR).max(1),
            credit: 0,
            is_active: true,
        };
        Self(endpoints.iter().map(weighted).collect())
    }

    /// Returns the index of the endpoint for the next connection, or `None` if all are inactive.
    pub(crate) fn choose(&mut self) -> Option<usize> {
        let best_priority = self
            .0
            .iter()
            .filter(|candidate| candidate.is_active)
            .map(|candidate| candidate.priority)
            .min()?;
        let is_eligible = |candidate: &WeightedEndpoint| {
            candidate.is_active && candidate.priority == best_priority
        };
        let mut total = 0;
        for candidate in self.0.iter_mut().filter(|candidate| is_eligible(candidate)) {
            candidate.credit += candidate.weight;
            total += candidate.weight;
        }
        let candidates =
            self.0.iter_mut().enumerate().filter(|(_, candidate)| is_eligible(candidate));
        let (index, chosen) = candidates.min_by_key(|(_, candidate)| Reverse(candidate.credit))?;
        chosen.credit -= total;
        Some(index)
    }

    pub(crate) fn activate(&mut self, index: usize) {
        self.0[index].is_active = true;
    }

    pub(crate) fn deactivate(&mut self, index: usize) {
        self.0[index].is_active = false;
    }

    pub(crate) fn inactive(&self) -> Vec<usize> {
        (0..self.0.len()).filter(|index| !self.0[*index].is_active).collect()
    }
}

#[cfg(test)]
mod tests {
    use urls::Urls;

    use super::{Endpoint, EndpointBalancer};

    fn balancer(records: &[(u16, u16)]) -> EndpointBalancer {
        let urls = Urls::parse(&["http://a:1"]).unwrap();
        let url = urls.iter().next().unwrap();
        let endpoint =
            |&(priority, weight): &(u16, u16)| Endpoint::new(url.clone(), priority, weight);
        EndpointBalancer::new(&records.iter().map(endpoint).collect::<Vec<_>>())
    }

    fn shares<const N: usize>(balancer: &mut EndpointBalancer, connections: usize) -> [usize; N] {
        let mut shares = [0; N];
        (0..connections).for_each(|_| shares[balancer.choose().unwrap()] += 1);
        shares
    }

    #[test]
    fn endpoints_without_weights_are_chosen_round_robin() {
        let mut balancer = balancer(&[(0, 0); 3]);
        assert_eq!([(); 4].map(|()| balancer.choose().unwrap()), [0, 1, 2, 0]);
    }

    #[test]
    fn weights_decide_the_shares() {
        assert_eq!(shares(&mut balancer(&[(0, 3), (0, 1), (0, 0)]), 401), [300, 100, 1]);
    }

    #[test]
    fn a_backup_priority_is_used_while_the_preferred_one_is_inactive() {
        let mut balancer = balancer(&[(2, 9), (1, 0)]);
        assert_eq!(shares(&mut balancer, 5), [0, 5]);
        balancer.deactivate(1);
        assert_eq!(shares(&mut balancer, 5), [5, 0]);
        balancer.deactivate(0);
        assert_eq!((balancer.choose(), balancer.inactive()), (None, vec![0, 1]));
        balancer.activate(1);
        assert_eq!(balancer.choose(), Some(1));
    }
}
