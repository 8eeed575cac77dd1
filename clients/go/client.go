// RabbitMQ's client for Go, amqp091-go.
package main

import (
	"fmt"
	"math/rand"
	"os"
	"reflect"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"
)

const patience = 30 * time.Second

func check(err error) {
	if err != nil {
		panic(err)
	}
}

func must[T any](value T, err error) T {
	check(err)
	return value
}

func equal(got, expected any, what string) {
	if !reflect.DeepEqual(got, expected) {
		panic(fmt.Sprintf("%s: expected %.200v, got %.200v", what, expected, got))
	}
}

func next[T any](events <-chan T, what string) T {
	select {
	case event, isOpen := <-events:
		equal(isOpen, true, what+": the channel is open")
		return event
	case <-time.After(patience):
		panic(fmt.Sprintf("%s: not within %v", what, patience))
	}
}

func unique(name string) string {
	return fmt.Sprintf("go-%s-%d-%d", name, os.Getpid(), time.Now().UnixNano())
}

func declare(channel *amqp.Channel, arguments amqp.Table) string {
	return must(channel.QueueDeclare(unique("queue"), true, false, false, false, arguments)).Name
}

func consume(channel *amqp.Channel, queue string) <-chan amqp.Delivery {
	return must(channel.Consume(queue, "", false, false, false, false, nil))
}

func remove(channel *amqp.Channel, queue string) int {
	return must(channel.QueueDelete(queue, false, false, false))
}

func confirms(channel *amqp.Channel, capacity int) <-chan amqp.Confirmation {
	check(channel.Confirm(false))
	return channel.NotifyPublish(make(chan amqp.Confirmation, capacity))
}

func messagesArriveUnchanged(channel *amqp.Channel) {
	headers := amqp.Table{
		"short": int16(-2), "int": int32(-3), "long": int64(-4), "float": float32(1.5), "double": 2.5,
		"decimal": amqp.Decimal{Scale: 2, Value: 314}, "time": time.Unix(1_700_000_000, 0), "void": nil,
		"bytes": []byte{0, 255}, "text": "Grüße", "nested": amqp.Table{"list": []any{int32(1), true}},
	}
	body := make([]byte, 300_000) // Several frames.
	must(rand.New(rand.NewSource(1)).Read(body))
	queue := declare(channel, nil)
	check(channel.Publish("", queue, false, false, amqp.Publishing{Headers: headers, Body: body}))
	got := next(consume(channel, queue), "the message")
	equal(got.Headers, headers, "headers")
	equal(got.Body, body, "body")
	remove(channel, queue)
}

func confirmsAndDeliveriesKeepTheirOrder(channel *amqp.Channel) {
	const count = 200
	queue := declare(channel, amqp.Table{"x-queue-type": "quorum"})
	confirmed := confirms(channel, count)
	for number := 0; number < count; number++ {
		message := amqp.Publishing{DeliveryMode: amqp.Persistent, Body: []byte{byte(number)}}
		check(channel.Publish("", queue, false, false, message))
	}
	for tag := uint64(1); tag <= count; tag++ {
		equal(next(confirmed, "a confirm"), amqp.Confirmation{DeliveryTag: tag, Ack: true}, "confirm")
	}
	check(channel.Qos(20, 0, false))
	deliveries := consume(channel, queue)
	for number := 0; number < count; number++ {
		delivery := next(deliveries, "a delivery")
		equal(delivery.Body, []byte{byte(number)}, "body")
		check(delivery.Ack(false))
	}
	remove(channel, queue)
}

func returnsAndRefusals(channel *amqp.Channel) {
	confirmed, returns := confirms(channel, 1), channel.NotifyReturn(make(chan amqp.Return, 1))
	check(channel.Publish("", unique("missing"), true, false, amqp.Publishing{}))
	equal(next(returns, "the return").ReplyCode, uint16(amqp.NoRoute), "reply code")
	equal(next(confirmed, "its confirm").Ack, true, "a returned message is confirmed")
	queue := declare(channel, amqp.Table{"x-max-length": int32(1), "x-overflow": "reject-publish"})
	for _, fits := range []bool{true, false} {
		check(channel.Publish("", queue, false, false, amqp.Publishing{}))
		equal(next(confirmed, "a confirm").Ack, fits, "confirmed")
	}
	equal(remove(channel, queue), 1, "messages in the queue")
}

func repliesComeDirectly(channel *amqp.Channel) {
	const replyTo = "amq.rabbitmq.reply-to"
	queue := declare(channel, nil)
	replies := must(channel.Consume(replyTo, "", true, false, false, false, nil))
	check(channel.Publish("", queue, false, false, amqp.Publishing{ReplyTo: replyTo, CorrelationId: "7"}))
	request := next(consume(channel, queue), "the request")
	check(channel.Publish("", request.ReplyTo, false, false, amqp.Publishing{CorrelationId: request.CorrelationId}))
	equal(next(replies, "the reply").CorrelationId, "7", "correlation id")
	remove(channel, queue)
}

func deletingAQueueCancelsItsConsumer(channel *amqp.Channel) {
	queue, cancelled := declare(channel, nil), channel.NotifyCancel(make(chan string, 1))
	must(channel.Consume(queue, "worker", true, false, false, false, nil))
	remove(channel, queue)
	equal(next(cancelled, "the cancellation"), "worker", "consumer tag")
}

func aMissingExchangeClosesTheChannel(channel *amqp.Channel) {
	closed := channel.NotifyClose(make(chan *amqp.Error, 1))
	check(channel.Publish(unique("missing"), "", false, false, amqp.Publishing{}))
	equal(next(closed, "the error").Code, amqp.NotFound, "reply code")
}

func run(connection *amqp.Connection, name string, scenario func(*amqp.Channel)) {
	defer func() {
		if failure := recover(); failure != nil {
			fmt.Printf("FAIL %s: %v\n", name, failure)
			os.Exit(1)
		}
	}()
	scenario(must(connection.Channel()))
	fmt.Println("ok", name)
}

func main() {
	connection := must(amqp.Dial(os.Getenv("AMQP_URI")))
	run(connection, "messages arrive unchanged", messagesArriveUnchanged)
	run(connection, "order", confirmsAndDeliveriesKeepTheirOrder)
	run(connection, "returns and refusals", returnsAndRefusals)
	run(connection, "direct reply-to", repliesComeDirectly)
	run(connection, "channel errors", aMissingExchangeClosesTheChannel)
	run(connection, "cancellation", deletingAQueueCancelsItsConsumer)
	check(connection.Close())
}
