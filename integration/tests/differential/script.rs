//! Scripts: sequences of requests to a server, and their text format.
//!
//! Each line is a step. Lines that start with `#` are comments. Requests are in protobuf's text
//! format:
//!
//! ```text
//! KV.Put key:"a",value:"1"        sends a request and reads all its responses
//! Watch@1 create_request{key:"a"} sends a request on watch stream 1 and waits for its response
//! settle@1                        waits for all events that the watchers of the stream must get
//! Lock.Lock@1 name:"a",lease:1    starts call 1, and waits until it responds or writes a key
//! next@1                          waits for the next response to call 1, or for its end
//! cancel@1                        cancels call 1
//! restart                         kills the server and starts it again; streams and calls end
//! ```
//!
//! The following steps select the caller of later requests. A watch stream keeps the caller that
//! has opened it.
//!
//! ```text
//! as alice                        the user alice, with the newest token that the server has issued
//! bearer alice                    the same, with the token in the header of HTTP clients
//! token abc.1                     a client with this token
//! as                              a client without a token
//! certificate alice               a client with a certificate for this name and without a token
//! ```
//!
//! The first line may add flags: `start --auth-token-ttl=5`.

use std::fmt;
use std::path::Path;
use std::sync::LazyLock;

use prost::Message;
use prost_reflect::{DescriptorPool, DynamicMessage, MessageDescriptor, MethodDescriptor};

use crate::callers::Caller;

/// The files that define etcd's services.
const FILES: [&str; 4] = [
    "etcdserverpb/rpc.proto",
    "grpc/health/v1/health.proto",
    "v3electionpb/v3election.proto",
    "v3lockpb/v3lock.proto",
];

/// A step of a script.
#[derive(Clone, Debug)]
pub(crate) enum Step {
    /// Sends all further requests as this caller.
    As(Caller),
    /// Calls a method, such as `KV.Put`, and reads all responses.
    Call {
        /// The method.
        method: MethodDescriptor,
        /// The request.
        request: DynamicMessage,
    },
    /// Cancels a started call.
    Cancel {
        /// The number of the call.
        call: u8,
    },
    /// Waits for the next response to a started call, or for its end.
    Next {
        /// The number of the call.
        call: u8,
    },
    /// Kills the server and starts it again.
    Restart,
    /// Waits until the watchers of a stream have received all events up to the newest revision.
    Settle {
        /// The stream.
        stream: u8,
    },
    /// Starts a call in the background, and waits until it responds or writes a key.
    Start {
        /// The number by which later steps refer to the call.
        call: u8,
        /// The method.
        method: MethodDescriptor,
        /// The request.
        request: DynamicMessage,
    },
    /// Sends a request on a watch stream. The first request opens the stream.
    Watch {
        /// The stream.
        stream: u8,
        /// The request.
        request: DynamicMessage,
    },
}

/// A sequence of steps.
#[derive(Clone, Debug, Default)]
pub(crate) struct Script {
    /// Additional server flags.
    pub(crate) flags: Vec<String>,
    /// The steps.
    pub(crate) steps: Vec<Step>,
}

impl Step {
    /// Creates a step that calls a method such as `KV.Put`.
    pub(crate) fn call(method: &str, request: &impl Message) -> Self {
        let method = method_named(method).expect("the method exists");
        let request = decode_dynamic(method.input(), &request.encode_to_vec());
        Self::Call { method, request }
    }

    /// Creates a step that sends a request on a watch stream.
    pub(crate) fn watch(stream: u8, request: &impl Message) -> Self {
        let request = decode_dynamic(watch_method().input(), &request.encode_to_vec());
        Self::Watch { stream, request }
    }

    /// Returns whether this step calls this method.
    pub(crate) fn calls(&self, name: &str) -> bool {
        matches!(self, Self::Call { method, .. } if short_name(method) == name)
    }

    /// Returns the request as one of the generated protobuf types.
    ///
    /// # Panics
    ///
    /// Panics if the request has another type, or if the step has no request.
    pub(crate) fn request<T: Message + Default>(&self) -> T {
        match self {
            Self::Call { request, .. }
            | Self::Start { request, .. }
            | Self::Watch { request, .. } => {
                request.transcode_to().expect("the request has this type")
            }
            other => panic!("{other} has no request"),
        }
    }

    /// Parses a line.
    pub(crate) fn parse(line: &str) -> Result<Self, String> {
        let (head, rest) = line.split_once(' ').unwrap_or((line, ""));
        if head == "restart" {
            return Ok(Self::Restart);
        }
        if let Some(caller) = Caller::parse(head, rest) {
            return Ok(Self::As(caller));
        }
        let (head, number) = match head.split_once('@') {
            Some((head, number)) => {
                let invalid = |_| format!("{number:?} is not the number of a stream or a call");
                (head, Some(number.parse().map_err(invalid)?))
            }
            None => (head, None),
        };
        match (head, number) {
            ("settle", Some(stream)) => return Ok(Self::Settle { stream }),
            ("next", Some(call)) => return Ok(Self::Next { call }),
            ("cancel", Some(call)) => return Ok(Self::Cancel { call }),
            ("Watch", Some(stream)) => {
                return Ok(Self::Watch {
                    stream,
                    request: parse_text_format(watch_method().input(), rest)?,
                });
            }
            _ => {}
        }
        let method = method_named(head).ok_or_else(|| format!("unknown step or method {head}"))?;
        let request = parse_text_format(method.input(), rest)?;
        Ok(match number {
            Some(call) => Self::Start { call, method, request },
            None => Self::Call { method, request },
        })
    }
}

impl fmt::Display for Step {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (head, request) = match self {
            Self::As(caller) => return write!(f, "{caller}"),
            Self::Call { method, request } => (short_name(method), request),
            Self::Cancel { call } => return write!(f, "cancel@{call}"),
            Self::Next { call } => return write!(f, "next@{call}"),
            Self::Restart => return f.write_str("restart"),
            Self::Settle { stream } => return write!(f, "settle@{stream}"),
            Self::Start { call, method, request } => {
                (format!("{}@{call}", short_name(method)), request)
            }
            Self::Watch { stream, request } => (format!("Watch@{stream}"), request),
        };
        let text = request.to_text_format();
        if text.is_empty() { f.write_str(&head) } else { write!(f, "{head} {text}") }
    }
}

impl Script {
    /// Parses a script.
    ///
    /// # Errors
    ///
    /// Returns an error with the line number if a line is invalid.
    pub(crate) fn parse(text: &str) -> Result<Self, String> {
        let mut script = Self::default();
        for (number, line) in text.lines().enumerate() {
            let line = line.trim();
            if line.is_empty() || line.starts_with('#') {
                continue;
            }
            match line.strip_prefix("start ") {
                Some(flags) if script.steps.is_empty() => {
                    script.flags.extend(flags.split_whitespace().map(str::to_owned));
                }
                _ => {
                    let step = Step::parse(line);
                    script.steps.push(step.map_err(|why| format!("line {}: {why}", number + 1))?);
                }
            }
        }
        Ok(script)
    }
}

impl fmt::Display for Script {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if !self.flags.is_empty() {
            writeln!(f, "start {}", self.flags.join(" "))?;
        }
        self.steps.iter().try_for_each(|step| writeln!(f, "{step}"))
    }
}

/// Decodes a message, and preserves its unknown fields.
pub(crate) fn decode_dynamic(kind: MessageDescriptor, bytes: &[u8]) -> DynamicMessage {
    DynamicMessage::decode(kind, bytes).expect("the bytes are a message of this type")
}

/// Returns the descriptor of `Watch.Watch`.
pub(crate) fn watch_method() -> MethodDescriptor {
    method_named("Watch.Watch").expect("the method exists")
}

/// Returns a method's name in scripts, such as `KV.Put`.
fn short_name(method: &MethodDescriptor) -> String {
    format!("{}.{}", method.parent_service().name(), method.name())
}

fn method_named(name: &str) -> Option<MethodDescriptor> {
    static POOL: LazyLock<DescriptorPool> = LazyLock::new(|| {
        let protos = Path::new(env!("CARGO_MANIFEST_DIR")).join("../crates/etcd/proto/proto");
        let files = protox::compile(FILES, [protos]);
        let files = files.expect("the files are valid, because the crate proto compiles them too");
        DescriptorPool::from_file_descriptor_set(files)
            .expect("the set contains all imported files")
    });
    let (service, method) = name.split_once('.')?;
    let service = POOL.services().find(|candidate| candidate.name() == service)?;
    service.methods().find(|candidate| candidate.name() == method)
}

fn parse_text_format(kind: MessageDescriptor, text: &str) -> Result<DynamicMessage, String> {
    DynamicMessage::parse_text_format(kind, text).map_err(|error| format!("{error}: {text}"))
}

#[test]
fn a_script_round_trips_through_its_text_format() {
    let text = concat!(
        "start --auth-token-ttl=5 --client-cert-auth\n",
        "KV.Put key:\"\\000\\377 \\\"\",value:\"x\",lease:-3\n",
        "KV.Range key:\"a\",sort_order:9,sort_target:VALUE\n",
        "KV.Txn compare:[{result:7,key:\"a\",lease:0}],failure:[{request_txn{}}]\n",
        "Maintenance.Status\n",
        "Watch@2 create_request{key:\"a\",filters:[NOPUT,5]}\n",
        "settle@2\n",
        "as alice\n",
        "as\n",
        "bearer alice\n",
        "token abc.1\n",
        "certificate alice\n",
        "Lock.Lock@3 name:\"a\"\n",
        "next@3\n",
        "cancel@3\n",
        "restart\n",
    );
    let script = Script::parse(text).expect("the script is valid");
    assert_eq!(script.to_string(), text);
    assert!(Script::parse("KV.Fly key:\"a\"").is_err());
}
