//! rumqttc, the MQTT client that most programs in Rust use, run against the broker that `MQTT_ADDRESS` names.
//!
//! The first scenario that fails ends the program with exit code 1 and one line that says why.

use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use rumqttc::v5::mqttbytes::v5::{ConnectReturnCode, Packet, Publish, PublishProperties};
use rumqttc::v5::mqttbytes::{QoS, qos};
use rumqttc::v5::{AsyncClient, ConnectionError, Event, EventLoop, MqttOptions};

/// Requests that a client takes before its event loop runs.
const REQUESTS: usize = 100;

#[tokio::main(flavor = "current_thread")]
async fn main() {
    let outcome = tokio::time::timeout(Duration::from_secs(50), all()).await;
    let failure = match outcome {
        Ok(Ok(())) => return,
        Ok(Err(error)) => format!("{error:#}"),
        Err(_) => "still running after 50 s".to_owned(),
    };
    eprintln!("FAIL {failure}");
    std::process::exit(1);
}

async fn all() -> Result<()> {
    every_qos_in_3_1_1().await.context("every_qos_in_3_1_1")?;
    every_qos_in_5().await.context("every_qos_in_5")?;
    session_goes_on().await.context("session_goes_on")?;
    properties_arrive().await.context("properties_arrive")?;
    wrong_password_is_refused().await.context("wrong_password_is_refused")
}

/// The broker's host and port.
fn address() -> Result<(String, u16)> {
    let address = std::env::var("MQTT_ADDRESS").context("MQTT_ADDRESS")?;
    let (host, port) = address.rsplit_once(':').context("expected HOST:PORT in MQTT_ADDRESS")?;
    Ok((host.to_owned(), port.parse()?))
}

/// Options of a client whose identifier no other run uses.
fn options(stem: &str) -> Result<MqttOptions> {
    let (host, port) = address()?;
    let mut options = MqttOptions::new(format!("rumqttc-{stem}-{}", std::process::id()), host, port);
    options.set_credentials("guest", "guest");
    Ok(options)
}

/// Runs the client until a packet comes that `found` makes something of.
async fn wait<T>(events: &mut EventLoop, found: impl Fn(Packet) -> Option<T>) -> Result<T> {
    loop {
        if let Event::Incoming(packet) = events.poll().await?
            && let Some(found) = found(packet)
        {
            return Ok(found);
        }
    }
}

async fn next_message(events: &mut EventLoop) -> Result<Publish> {
    let message = |packet| if let Packet::Publish(message) = packet { Some(message) } else { None };
    wait(events, message).await
}

/// Messages by number, each with the QoS that it was published with.
fn numbered() -> Vec<(String, u8)> {
    (0..30_u8).map(|number| (format!("{number:02}"), number % 3)).collect()
}

async fn every_qos_in_3_1_1() -> Result<()> {
    let (host, port) = address()?;
    let mut options = rumqttc::MqttOptions::new("", host, port);
    options.set_credentials("guest", "guest");
    let (client, mut events) = rumqttc::AsyncClient::new(options, REQUESTS);
    client.subscribe("rust/311/#", rumqttc::QoS::ExactlyOnce).await?;
    for (body, level) in numbered() {
        let level = rumqttc::qos(level).context("a QoS")?;
        client.publish("rust/311/a", level, false, body).await?;
    }
    let mut arrived = Vec::new();
    while arrived.len() < numbered().len() {
        if let rumqttc::Event::Incoming(rumqttc::Packet::Publish(message)) = events.poll().await? {
            arrived.push((String::from_utf8(message.payload.to_vec())?, message.qos as u8));
        }
    }
    arrived.sort();
    ensure!(arrived == numbered(), "expected each message once with its QoS, got {arrived:?}");
    Ok(())
}

async fn every_qos_in_5() -> Result<()> {
    let (client, mut events) = AsyncClient::new(options("qos")?, REQUESTS);
    client.subscribe("rust/5/#", QoS::ExactlyOnce).await?;
    for (body, level) in numbered() {
        client.publish("rust/5/a", qos(level).context("a QoS")?, false, body).await?;
    }
    let mut arrived = Vec::new();
    while arrived.len() < numbered().len() {
        let message = next_message(&mut events).await?;
        arrived.push((String::from_utf8(message.payload.to_vec())?, message.qos as u8));
    }
    arrived.sort();
    ensure!(arrived == numbered(), "expected each message once with its QoS, got {arrived:?}");
    Ok(())
}

async fn session_goes_on() -> Result<()> {
    let mut lasting = options("sleeper")?;
    lasting.set_clean_start(false).set_session_expiry_interval(Some(60));
    let (client, mut events) = AsyncClient::new(lasting.clone(), REQUESTS);
    client.subscribe("rust/session", QoS::AtLeastOnce).await?;
    wait(&mut events, |packet| matches!(packet, Packet::SubAck(_)).then_some(())).await?;
    drop(events);

    let (other, mut others_events) = AsyncClient::new(options("other")?, REQUESTS);
    for body in ["1", "2", "3"] {
        other.publish("rust/session", QoS::AtLeastOnce, false, body).await?;
        wait(&mut others_events, |packet| matches!(packet, Packet::PubAck(_)).then_some(())).await?;
    }

    let (_client, mut events) = AsyncClient::new(lasting, REQUESTS);
    let session_present = |packet| match packet {
        Packet::ConnAck(answer) => Some(answer.session_present),
        _ => None,
    };
    ensure!(wait(&mut events, session_present).await?, "expected the session of before");
    for body in ["1", "2", "3"] {
        let message = next_message(&mut events).await?;
        ensure!(message.payload == body, "expected {body}, got {message:?}");
    }
    Ok(())
}

async fn properties_arrive() -> Result<()> {
    let (client, mut events) = AsyncClient::new(options("properties")?, REQUESTS);
    client.subscribe("rust/requests/+", QoS::AtLeastOnce).await?;
    let properties = PublishProperties {
        content_type: Some("text/plain".to_owned()),
        response_topic: Some("rust/answers".to_owned()),
        correlation_data: Some(vec![0, 255].into()),
        user_properties: vec![("unit".to_owned(), "C".to_owned()), ("unit".to_owned(), "K".to_owned())],
        ..PublishProperties::default()
    };
    let published =
        client.publish_with_properties("rust/requests/a", QoS::AtLeastOnce, false, "21", properties.clone());
    published.await?;
    let message = next_message(&mut events).await?;
    ensure!(message.properties == Some(properties), "other properties: {message:?}");
    Ok(())
}

async fn wrong_password_is_refused() -> Result<()> {
    let mut options = options("stranger")?;
    options.set_credentials("guest", "wrong");
    let (_client, mut events) = AsyncClient::new(options, REQUESTS);
    match events.poll().await {
        Err(ConnectionError::ConnectionRefused(ConnectReturnCode::BadUserNamePassword)) => Ok(()),
        other => bail!("expected that the password is refused, got {other:?}"),
    }
}
