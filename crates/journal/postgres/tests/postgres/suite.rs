//! Runs the journal test suite on a single PostgreSQL server, on one with a standby, and through a
//! connection pooler.

use harness::postgres::{PgBouncer, Postgres, Replication, url_for};
use harness::{WAIT_MAX, eventually};
use journal::Journal;
use journal::suite::{self, World};

use crate::open;

/// The servers under test. Without a standby, a failover is a crash and a restart.
struct Servers {
    url: String,
    primary: Postgres,
    standby: Option<Postgres>,
}

impl World for Servers {
    fn connect(&mut self, cluster: &str) -> Box<dyn Journal> {
        Box::new(open(&self.url, cluster))
    }

    fn withhold_durability(&mut self) {
        if let Some(standby) = &mut self.standby {
            standby.kill();
        }
    }

    fn fail_over(&mut self) {
        self.primary.kill();
        match &mut self.standby {
            Some(standby) => {
                standby.restart();
                standby.promote();
            }
            None => self.primary.restart(),
        }
        eventually(WAIT_MAX, "a new primary", || open(&self.url, "none").head());
    }
}

#[test]
fn one_server_passes_the_suite() {
    let primary = Postgres::start();
    suite::run(&mut Servers { url: primary.url(), primary, standby: None });
}

#[test]
fn a_server_with_a_synchronous_standby_passes_the_suite() {
    let primary = Postgres::start();
    let standby = primary.standby(Replication::Synchronous);
    let url = url_for(&[standby.address(), primary.address()]);
    suite::run(&mut Servers { url, primary, standby: Some(standby) });
}

#[test]
fn a_pooler_in_transaction_mode_passes_the_suite() {
    let primary = Postgres::start();
    let pooler = PgBouncer::start(&primary);
    suite::run(&mut Servers { url: pooler.url(), primary, standby: None });
}
