//! The S3 client against a mock on the loopback interface, which also plays STS and the agent of
//! EKS Pod Identity.

use std::collections::BTreeMap;
use std::fs;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use http_body_util::BodyExt;
use object_store::aws::AmazonS3ConfigKey;
use streamgauge_config::ConfigLoader;
use streamgauge_config::remote::StoreConfig;
use tempfile::NamedTempFile;
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::TcpListener;
use tokio::time::{self, Instant, sleep};

use super::{ConfiguredStore, Store, credentials, http, s3};

const KEYS: [(&str, &str); 2] = [("access.key.id", "fixed"), ("secret.access.key", "s")];
const OF_STS: &str = "<R><AssumeRoleWithWebIdentityResult><Credentials><AccessKeyId>sts\
    </AccessKeyId><SecretAccessKey>s</SecretAccessKey><SessionToken>t</SessionToken><Expiration>\
    2999-01-01T00:00:00Z</Expiration></Credentials></AssumeRoleWithWebIdentityResult></R>";
const OF_POD: &str = r#"{"AccessKeyId":"pod","SecretAccessKey":"s","Token":"t",
    "Expiration":"2999-01-01T00:00:00Z"}"#;

struct Mock {
    url: String,
    /// The heads of the requests.
    seen: Arc<Mutex<String>>,
}

impl Mock {
    async fn start() -> Mock {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let url = format!("http://{}", listener.local_addr().unwrap());
        let seen = Arc::<Mutex<String>>::default();
        let heads = Arc::clone(&seen);
        tokio::spawn(async move {
            while let Ok((socket, _)) = listener.accept().await {
                let (mut socket, mut head) = (BufReader::new(socket), String::new());
                while socket.read_line(&mut head).await.unwrap() > 2 {}
                let length = head
                    .lines()
                    .find_map(|it| it.strip_prefix("content-length: "));
                let mut content = vec![0; length.map_or(0, |it| it.parse().unwrap())];
                socket.read_exact(&mut content).await.unwrap();
                let (status, body) = match head.split(' ').nth(1).unwrap() {
                    path if path.starts_with("/sts") => (200, OF_STS),
                    "/pod" => (200, OF_POD),
                    path if path.contains("?delete") || path.starts_with("/denied") => (400, ""),
                    path => (path.rsplit('/').next().unwrap().parse().unwrap_or(200), ""),
                };
                heads.lock().unwrap().push_str(&head);
                let response = format!("HTTP/1.0 {status} X\r\netag: \"1\"\r\n\r\n{body}");
                socket.write_all(response.as_bytes()).await.unwrap();
            }
        });
        Mock { url, seen }
    }

    fn store(
        &self,
        settings: &[(&str, &str)],
        variables: &[(&'static str, &str)],
    ) -> ConfiguredStore {
        let mut loader = ConfigLoader::new();
        loader.program("remote.log.storage.system.enable", "true");
        for (name, value) in [("url", "s3://b"), ("endpoint", &self.url)]
            .iter()
            .chain(settings)
        {
            loader.program(&format!("streamgauge.remote.{name}"), value);
        }
        let variables = BTreeMap::from_iter(variables.iter().map(|it| (it.0, it.1.to_owned())));
        ConfiguredStore {
            variables: Box::new(move |name| variables.get(name).cloned()),
            ..ConfiguredStore::of(&loader.finish("test").unwrap(), "c")
        }
    }

    async fn expect_upload(&self, store: &ConfiguredStore, parts: &[&str]) {
        store.put("x", vec![7; 600_000].into()).await.unwrap();
        let seen = std::mem::take(&mut *self.seen.lock().unwrap());
        assert!(parts.iter().all(|it| seen.contains(it)), "{seen}");
    }
}

fn file_with(text: &str) -> (NamedTempFile, String) {
    let file = NamedTempFile::new().unwrap();
    fs::write(&file, text).unwrap();
    let path = file.path().display().to_string();
    (file, path)
}

/// The value that the client is built with. This sends nothing.
async fn built_with(
    store: &ConfiguredStore,
    key: AmazonS3ConfigKey,
) -> Result<Option<String>, String> {
    let Some(StoreConfig::S3(config)) = &store.config else {
        unreachable!()
    };
    Ok(s3::builder(config, &store.variables)
        .await?
        .get_config_value(&key))
}

#[tokio::test]
async fn only_the_settings_choose_among_the_roles_of_the_environment() {
    let (mock, (_file, token)) = (Mock::start().await, file_with("proof"));
    let [sts, pod, denied] = ["sts", "pod", "denied"].map(|it| format!("{}/{it}", mock.url));
    let mut variables = [
        ("AWS_ENDPOINT_URL_STS", &*sts),
        ("AWS_ROLE_ARN", "role"),
        ("AWS_WEB_IDENTITY_TOKEN_FILE", &token),
        ("AWS_CONTAINER_CREDENTIALS_FULL_URI", &pod),
        ("AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE", &token),
    ];
    mock.expect_upload(&mock.store(&KEYS, &variables), &["Credential=fixed/"])
        .await;
    for (kind, key, parts) in [
        (
            "web-identity",
            AmazonS3ConfigKey::RoleArn,
            ["WebIdentityToken=proof", "Credential=sts/"],
        ),
        (
            "container",
            AmazonS3ConfigKey::ContainerCredentialsFullUri,
            ["authorization: proof", "Credential=pod/"],
        ),
    ] {
        let without = built_with(&mock.store(&[("credentials", kind)], &variables[..2]), key).await;
        assert!(without.unwrap_err().contains("_TOKEN_FILE"));
        let store = mock.store(&[("credentials", kind)], &variables);
        assert!(built_with(&store, key).await.unwrap().is_some());
        mock.expect_upload(&store, &parts).await;
    }
    variables[0].1 = &denied;
    let store = mock.store(&[("credentials", "web-identity")], &variables);
    assert!(!store.list("x").await.unwrap_err().contains("proof"));
}

#[tokio::test]
async fn a_token_a_kms_key_and_a_virtual_host_are_used_on_request() {
    let mock = Mock::start().await;
    let settings = [KEYS, [("session.token", "t"), ("sse.kms.key.id", "k")]].concat();
    let parts = [
        "PUT /b/c/x",
        "security-token: t",
        "encryption: aws:kms",
        "kms-key-id: k",
    ];
    mock.expect_upload(&mock.store(&settings, &[]), &parts)
        .await;

    // With the bucket before it, the host is the mock's address.
    let endpoint = mock.url.replace("127.", "");
    let hosted = [
        ("url", "s3://127"),
        ("endpoint", &endpoint),
        ("virtual.hosted.enable", "true"),
    ];
    let store = mock.store(&[&KEYS[..], &hosted].concat(), &[]);
    assert_eq!(
        built_with(&store, AmazonS3ConfigKey::Endpoint).await,
        Ok(Some(mock.url.clone()))
    );
    mock.expect_upload(&store, &["PUT /c/x"]).await;
}

#[tokio::test]
async fn keys_in_a_file_change_without_a_restart() {
    let (mock, (_file, path)) = (Mock::start().await, file_with(""));
    let store = mock.store(&[("credentials.file", &path)], &[]);
    let config = store.config.as_ref();
    assert!(
        matches!(config, Some(StoreConfig::S3(s3)) if matches!(s3.credentials, streamgauge_config::remote::Credentials::File(_)))
    );
    assert!(
        store
            .list("x")
            .await
            .unwrap_err()
            .contains("add aws_access_key_id")
    );
    for id in ["one", "two"] {
        fs::write(
            &path,
            format!("aws_access_key_id={id}\naws_secret_access_key=s"),
        )
        .unwrap();
        mock.expect_upload(&store, &[&format!("Credential={id}/")])
            .await;
        time::pause();
        time::advance(Duration::from_secs(1)).await;
        time::resume();
    }
    let saved = "\u{feff}[ default ] # ours\r\nAWS_ACCESS_KEY_ID = a ; new\r\n\
                 \taws_secret_access_key=\"b=\"\r\naws_session_token = c\r\n\
                 #aws_session_token=d\r\n[other]\r\naws_access_key_id=e";
    let keys = credentials::parse(saved).unwrap();
    assert_eq!(
        [keys.key_id, keys.secret_key, keys.token.unwrap()],
        ["a", "b=", "c"]
    );
}

#[tokio::test]
async fn a_redirect_names_the_region_and_a_server_needs_no_bulk_deletion() {
    let mock = Mock::start().await;
    let store = mock.store(&KEYS, &[]);
    for status in ["301", "307"] {
        let error = store.put(status, "x".into()).await.unwrap_err();
        assert!(error.contains("streamgauge.remote.region"), "{error}");
    }
    store.delete(vec!["y".into(), "z".into()]).await.unwrap();
    mock.expect_upload(&store, &["?delete", "DELETE /b/c/y", "DELETE /b/c/z"])
        .await;
}

#[tokio::test(start_paused = true)]
async fn an_upload_fails_only_if_it_stalls() {
    for (rate, is_sent) in [(20_000, true), (1_000, false)] {
        let began = Instant::now();
        let sent = http::unless_stalled(vec![0; 32 << 20].into(), |mut body| async move {
            while let Some(frame) = body.frame().await {
                sleep(Duration::from_secs(
                    frame?.into_data().unwrap().len() as u64 / rate,
                ))
                .await;
            }
            Ok(())
        });
        assert_eq!(sent.await.is_ok(), is_sent);
        assert_eq!(began.elapsed().as_secs() > 121, is_sent);
    }
}
