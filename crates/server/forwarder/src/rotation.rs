//! Chooses the endpoint for each connection.

use std::cmp::Reverse;

use urls::Url;

/// A weight counts this many times as much as the weight 0. RFC 2782 gives records without a weight
/// a very small share, if other records have one.
const WEIGHT_FACTOR: i64 = 100;

/// A member to which connections are forwarded.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Endpoint {
    /// Its host and port. The scheme does not matter.
    pub url: Url,
    /// Only the active endpoints with the lowest number get connections.
    pub priority: u16,
    /// Its share of the connections, among the endpoints of its priority.
    pub weight: u16,
}

impl Endpoint {
    /// An endpoint with the priority and the weight of its SRV record, or with 0 for both.
    #[must_use]
    pub fn new(url: Url, priority: u16, weight: u16) -> Self {
        Self { url, priority, weight }
    }
}

/// Smooth weighted round robin: in each turn, every candidate gains its weight as credit. The one
/// with the most credit is chosen, and pays for all.
pub(crate) struct Rotation(Vec<Candidate>);

struct Candidate {
    priority: u16,
    weight: i64,
    credit: i64,
    is_active: bool,
}

impl Rotation {
    /// All endpoints are active at first. Other methods refer to them by their positions.
    pub(crate) fn new(endpoints: &[Endpoint]) -> Self {
        let candidate = |endpoint: &Endpoint| Candidate {
            priority: endpoint.priority,
            weight: (i64::from(endpoint.weight) * WEIGHT_FACTOR).max(1),
            credit: 0,
            is_active: true,
        };
        Self(endpoints.iter().map(candidate).collect())
    }

    /// The endpoint for the next connection; `None` if all are inactive.
    pub(crate) fn choose(&mut self) -> Option<usize> {
        let best = self.0.iter().filter(|one| one.is_active).map(|one| one.priority).min()?;
        let competes = |one: &Candidate| one.is_active && one.priority == best;
        let mut total = 0;
        for one in self.0.iter_mut().filter(|one| competes(one)) {
            one.credit += one.weight;
            total += one.weight;
        }
        let candidates = self.0.iter_mut().enumerate().filter(|(_, one)| competes(one));
        let (position, chosen) = candidates.min_by_key(|(_, one)| Reverse(one.credit))?;
        chosen.credit -= total;
        Some(position)
    }

    pub(crate) fn activate(&mut self, position: usize) {
        self.0[position].is_active = true;
    }

    pub(crate) fn deactivate(&mut self, position: usize) {
        self.0[position].is_active = false;
    }

    pub(crate) fn inactive(&self) -> Vec<usize> {
        (0..self.0.len()).filter(|position| !self.0[*position].is_active).collect()
    }
}

#[cfg(test)]
mod tests {
    use urls::Urls;

    use super::{Endpoint, Rotation};

    fn rotation(records: &[(u16, u16)]) -> Rotation {
        let urls = Urls::parse(&["http://a:1"]).unwrap();
        let url = urls.iter().next().unwrap();
        let endpoint =
            |&(priority, weight): &(u16, u16)| Endpoint::new(url.clone(), priority, weight);
        Rotation::new(&records.iter().map(endpoint).collect::<Vec<_>>())
    }

    fn shares<const N: usize>(rotation: &mut Rotation, connections: usize) -> [usize; N] {
        let mut shares = [0; N];
        (0..connections).for_each(|_| shares[rotation.choose().unwrap()] += 1);
        shares
    }

    #[test]
    fn endpoints_without_weights_take_turns() {
        let mut rotation = rotation(&[(0, 0); 3]);
        assert_eq!([(); 4].map(|()| rotation.choose().unwrap()), [0, 1, 2, 0]);
    }

    #[test]
    fn weights_decide_the_shares() {
        assert_eq!(shares(&mut rotation(&[(0, 3), (0, 1), (0, 0)]), 401), [300, 100, 1]);
    }

    #[test]
    fn a_later_priority_is_used_while_the_earlier_one_is_inactive() {
        let mut rotation = rotation(&[(2, 9), (1, 0)]);
        assert_eq!(shares(&mut rotation, 5), [0, 5]);
        rotation.deactivate(1);
        assert_eq!(shares(&mut rotation, 5), [5, 0]);
        rotation.deactivate(0);
        assert_eq!((rotation.choose(), rotation.inactive()), (None, vec![0, 1]));
        rotation.activate(1);
        assert_eq!(rotation.choose(), Some(1));
    }
}
