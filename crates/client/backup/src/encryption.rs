//! Encrypts and decrypts backups with `age`. An encrypted data file is a standard `age` file. As in
//! `age`, a *recipient* is a public key, and an *identity* is a private key.

use std::fs::File;
use std::io::{self, BufReader, Read, Write};
use std::path::Path;

use age::stream::StreamWriter;
use age::{DecryptError, Decryptor, Encryptor, Identity, IdentityFile, Recipient};
use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use tokio::task::coop::consume_budget;

use crate::drain::DrainingReader;
use crate::error::Error;
use crate::pending::PendingFile;

/// How many bytes are copied before yielding to other tasks. This is the chunk size of `age`.
const YIELD_BYTES: u64 = 64 << 10;

/// The public keys to which backups are encrypted. With none, they are not encrypted.
#[derive(Default)]
pub struct Recipients {
    /// The keys in text form, sorted.
    pub(crate) encoded_keys: Vec<String>,
    keys: Vec<Box<dyn Recipient + Send + Sync>>,
}

/// The private keys with which backups are decrypted.
#[derive(Default)]
pub struct Identities(Vec<Box<dyn Identity + Send + Sync>>);

impl Recipients {
    /// Parses public keys in the format that `age-keygen` prints.
    #[expect(deprecated, reason = "most versions of `age-keygen` make only X25519 keys")]
    pub fn parse(encoded_keys: &[String]) -> Result<Self, Error> {
        let mut recipients = Self::default();
        for (number, encoded) in (1..).zip(encoded_keys.iter().map(|encoded| encoded.trim())) {
            recipients.keys.push(
                match (
                    encoded.parse::<age::x25519::Recipient>(),
                    encoded.parse::<age::pq::Recipient>(),
                ) {
                    (Ok(key), _) => Box::new(key),
                    (_, Ok(key)) => Box::new(key),
                    // The error omits the value, because it may be a private key.
                    _ => {
                        return Err(Error::new(format!(
                            "recipient {number} is no public key of age (age1…)"
                        )));
                    }
                },
            );
            recipients.encoded_keys.push(encoded.to_owned());
        }
        recipients.encoded_keys.sort();
        if !recipients.encoded_keys.is_empty() {
            // Encrypt once as a test, because `age` rejects some combinations of key types.
            recipients.encrypt_text("")?;
        }
        Ok(recipients)
    }

    /// Moves the content of `from` to `to`, and encrypts it if there are recipients. The source is
    /// destroyed as it is read.
    pub(crate) async fn move_encrypting(&self, from: &Path, to: &PendingFile) -> Result<(), Error> {
        let copied = async {
            let from = DrainingReader::open(from)?;
            if self.keys.is_empty() {
                return copy(from, to.buffered()).await?.flush();
            }
            copy(from, self.writer(to.buffered())?).await?.finish()?.flush()
        };
        copied.await.map_err(|error| Error::io(&error, error.to_string()))
    }

    /// Encrypts a short text that is stored in a backup's manifest, and returns the result in
    /// Base64.
    pub(crate) fn encrypt_text(&self, text: &str) -> Result<String, Error> {
        let ciphertext = self.writer(Vec::new()).and_then(|mut writer| {
            writer.write_all(text.as_bytes())?;
            writer.finish()
        });
        Ok(BASE64_STANDARD.encode(ciphertext.map_err(|error| Error::new(error.to_string()))?))
    }

    fn writer<W: Write>(&self, output: W) -> io::Result<StreamWriter<W>> {
        let keys = self.keys.iter().map(|key| &**key as &dyn Recipient);
        Encryptor::with_recipients(keys).map_err(io::Error::other)?.wrap_output(output)
    }
}

impl Identities {
    /// Reads an identity file in the format that `age-keygen` writes.
    pub fn read(path: &Path) -> Result<Self, Error> {
        let bytes = go::read_input(path).map_err(Error::file("read", path))?;
        let (text, ..) = encoding_rs::UTF_8.decode(&bytes);
        if text.starts_with("age-encryption.org/") || text.contains("BEGIN AGE ENCRYPTED FILE") {
            return Err(Error::new(format!(
                "{path:?} is protected by a passphrase; decrypt it, for example by passing \
                 <(age --decrypt {path:?}) as the file"
            )));
        }
        let lines: Vec<&str> = text.lines().map(str::trim).collect();
        let file = IdentityFile::from_buffer(lines.join("\n").as_bytes()).ok();
        let keys = file.and_then(|file| file.into_identities().ok()).filter(|it| !it.is_empty());
        let invalid =
            || Error::new(format!("{path:?} must contain only private keys (AGE-SECRET-KEY-…)"));
        keys.map(Self).ok_or_else(invalid)
    }

    pub(crate) async fn decrypt(&self, from: &Path, to: &PendingFile) -> io::Result<()> {
        copy(self.reader(File::open(from)?)?, to.buffered()).await?.flush()
    }

    pub(crate) fn decrypt_text(&self, ciphertext: &str) -> io::Result<String> {
        let bytes = BASE64_STANDARD.decode(ciphertext).map_err(io::Error::other)?;
        io::read_to_string(self.reader(&bytes[..])?)
    }

    fn reader(&self, input: impl Read) -> io::Result<impl Read> {
        let keys = self.0.iter().map(|key| &**key as &dyn Identity);
        let reader = Decryptor::new_buffered(BufReader::new(input)).and_then(|it| it.decrypt(keys));
        reader.map_err(|error| match error {
            _ if self.0.is_empty() => io::Error::other("no identity file is given"),
            DecryptError::NoMatchingKeys => io::Error::other("the identity file has the wrong key"),
            error => io::Error::other(error.to_string()),
        })
    }
}

async fn copy<W: Write>(mut from: impl Read, mut to: W) -> io::Result<W> {
    while io::copy(&mut from.by_ref().take(YIELD_BYTES), &mut to)? > 0 {
        consume_budget().await;
    }
    Ok(to)
}
