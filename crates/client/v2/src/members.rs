//! The client for `/v2/members` and `/health`: cluster membership and member health.

use hyper::Method;
use serde::Deserialize;
use serde_json::{Value, json};
use urls::Urls;

use crate::client::Client;
use crate::error::Error;
use crate::message::{RawRequest, list};

const MEMBERS: &str = "/v2/members";

/// A member, as the v2 API lists it.
#[derive(Clone, Debug, Deserialize, Eq, PartialEq)]
#[non_exhaustive]
pub struct Member {
    /// The member ID, in hexadecimal.
    pub id: String,
    /// The member's name. It is empty until the member has started.
    #[serde(default)]
    pub name: String,
    /// The URLs at which the member serves its peers.
    #[serde(default, rename = "peerURLs", deserialize_with = "list")]
    pub peer_urls: Vec<String>,
    /// The URLs at which the member serves clients.
    #[serde(default, rename = "clientURLs", deserialize_with = "list")]
    pub client_urls: Vec<String>,
}

/// The v2 members API of a cluster.
#[derive(Clone, Copy)]
pub struct Members<'a>(&'a Client);

impl<'a> Members<'a> {
    /// Creates a handle that sends its requests through `client`.
    #[must_use]
    pub fn new(client: &'a Client) -> Self {
        Self(client)
    }

    /// Lists all members.
    pub async fn list(self) -> Result<Vec<Member>, Error> {
        #[derive(Deserialize)]
        struct Listing {
            #[serde(deserialize_with = "list")]
            members: Vec<Member>,
        }
        let response = self.0.send(&RawRequest::new(Method::GET, MEMBERS)).await?;
        Ok(response.expect_status(&[200])?.json::<Listing>()?.members)
    }

    /// Returns the client URLs of all members, for use with [`Client::set_endpoints`].
    pub async fn client_urls(self) -> Result<Vec<String>, Error> {
        Ok(self.list().await?.into_iter().flat_map(|member| member.client_urls).collect())
    }

    /// Returns the current leader.
    pub async fn leader(self) -> Result<Member, Error> {
        let request = RawRequest::for_item(Method::GET, MEMBERS, "leader")?;
        self.0.send(&request).await?.expect_status(&[200])?.json()
    }

    /// Adds a voter, and returns it with its ID.
    pub async fn add(self, peer_urls: &[&str]) -> Result<Member, Error> {
        let request = RawRequest::new(Method::POST, MEMBERS).with_json(&peer_urls_body(peer_urls)?);
        self.0.send(&request).await?.expect_status(&[201, 409])?.expect_success()?.json()
    }

    /// Replaces the peer URLs of a member.
    pub async fn update(self, id: &str, peer_urls: &[&str]) -> Result<(), Error> {
        let request =
            RawRequest::for_item(Method::PUT, MEMBERS, id)?.with_json(&peer_urls_body(peer_urls)?);
        self.0.send(&request).await?.expect_status(&[204, 404, 409])?.expect_success().map(drop)
    }

    /// Removes a member. Succeeds if the member has already been removed.
    pub async fn remove(self, id: &str) -> Result<(), Error> {
        let request = RawRequest::for_item(Method::DELETE, MEMBERS, id)?;
        self.0.send(&request).await?.expect_status(&[204, 410]).map(drop)
    }

    /// Returns whether the member at `client_url` reports that it is healthy.
    pub async fn is_healthy(self, client_url: &str) -> Result<bool, Error> {
        let body: Value = self.0.get_from_member(client_url, "/health").await?.json()?;
        // Some etcd releases return a string, and others a boolean.
        Ok(body["health"].as_str() == Some("true") || body["health"].as_bool() == Some(true))
    }
}

fn peer_urls_body(peer_urls: &[&str]) -> Result<Value, Error> {
    let urls = Urls::parse(peer_urls).map_err(|error| Error::Invalid(error.to_string()))?;
    Ok(json!({ "peerURLs": urls.to_strings() }))
}
