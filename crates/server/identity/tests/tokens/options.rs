//! Tests of parsing `--auth-token` values.

use identity::AuthToken;

use crate::fixture_path;

#[test]
fn the_token_type_is_parsed() {
    for text in ["simple", "simple,a=b", "simple,a=,=b"] {
        assert!(matches!(AuthToken::parse(text), Ok(AuthToken::Simple)), "{text}");
    }
    for text in ["", ",a=b"] {
        assert!(matches!(AuthToken::parse(text), Ok(AuthToken::Disabled)), "{text}");
    }
    let text = format!("jwt,more=1,sign-method=HS256,pub-key=,priv-key={}", fixture_path("secret"));
    assert!(matches!(AuthToken::parse(&text), Ok(AuthToken::Jwt(_))));
}

#[test]
fn invalid_options_are_rejected() {
    let methods = "must be one of HS256, HS384, HS512, RS256, RS384, RS512, PS256, PS384, PS512, \
                   ES256, ES384, ES512, EdDSA";
    let cases = [
        ("Simple", "\"Simple\" is neither simple nor jwt".to_owned()),
        ("simple ", "\"simple \" is neither simple nor jwt".to_owned()),
        ("simple,", "\"\" is not of the form name=value".to_owned()),
        ("jwt,sign-method", "\"sign-method\" is not of the form name=value".to_owned()),
        ("jwt,a=b=c", "\"a=b=c\" is not of the form name=value".to_owned()),
        ("jwt,ttl=1s,ttl=1s", "\"ttl\" is given twice".to_owned()),
        ("jwt", format!("sign-method is \"\", and {methods}")),
        ("jwt,sign-method=none", format!("sign-method is \"none\", and {methods}")),
        ("jwt,sign-method=HS256,ttl=5", "time: missing unit in duration \"5\"".to_owned()),
        (
            "jwt,sign-method=RS256,pub-key=/no/file",
            "pub-key: open /no/file: no such file or directory".to_owned(),
        ),
        ("jwt,sign-method=RS256,priv-key=/", "priv-key: open /: is a directory".to_owned()),
    ];
    for (text, reason) in cases {
        let error = AuthToken::parse(text).err().map(|error| error.to_string());
        assert_eq!(error, Some(format!("auth: invalid auth options ({reason})")), "{text}");
    }
}
