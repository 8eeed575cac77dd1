// An application with Azure's go-amqp, whose queues are made by use.
package main

import (
	"context"
	"fmt"
	"log"
	"os"
	"reflect"
	"strconv"
	"strings"
	"time"

	"github.com/Azure/go-amqp"
)

const patience = 30 * time.Second

// Artemis takes an address without this capability for a topic.
var asQueue = []string{"queue"}

// A client panics at any error.
type client struct {
	ctx     context.Context
	session *amqp.Session
}

func main() {
	if os.Args[1] == "flow" {
		flow()
	}
	for _, scenario := range []struct {
		name string
		run  func(client)
	}{
		{"sections", sections},
		{"outcomes", outcomes},
		{"pipelining", pipelining},
		{"selector", selector},
		{"drain", drain},
		{"request and reply", requestAndReply},
	} {
		ctx, cancel := context.WithTimeout(context.Background(), patience)
		connected(ctx, scenario.run)
		cancel()
		fmt.Println("ok", scenario.name)
	}
}

func flow() {
	go reconnecting(func(c client) {
		for receiver := c.receiver("flow"); ; {
			message := must(receiver.Receive(c.ctx, nil))
			fmt.Println("received", string(message.GetData()))
			check(receiver.AcceptMessage(c.ctx, message))
		}
	})
	number := 0
	reconnecting(func(c client) {
		for sender := c.sender("flow"); ; time.Sleep(10 * time.Millisecond) {
			number++
			c.accepted(must(sender.SendWithReceipt(c.ctx, durable(strconv.Itoa(number)), nil)))
			fmt.Println("confirmed", number)
		}
	})
}

// The library leaves it to the application to connect again.
func reconnecting(work func(client)) {
	for ; ; time.Sleep(500 * time.Millisecond) {
		func() {
			defer func() { log.Println("connecting again after:", recover()) }()
			connected(context.Background(), work)
		}()
	}
}

func sections(c client) {
	subject, created := "tea", time.UnixMilli(1_700_000_000_123)
	body := strings.Repeat("large ", 100_000)
	sent := durable(body)
	sent.Properties = &amqp.MessageProperties{
		MessageID: amqp.UUID{1, 2}, CorrelationID: uint64(7), Subject: &subject, CreationTime: &created,
	}
	sent.ApplicationProperties = map[string]any{"count": int64(-3), "weight": 1.5, "fresh": true, "shelf": "A"}
	sent.Annotations = amqp.Annotations{"x-opt-dock": "north"}
	sender, receiver := c.sender("sections"), c.receiver("sections")
	check(sender.Send(c.ctx, sent, nil))
	got := c.take(receiver, body)
	equal(got.Properties.MessageID, sent.Properties.MessageID, "the id")
	equal(got.Properties.CorrelationID, sent.Properties.CorrelationID, "the correlation id")
	equal(*got.Properties.Subject, subject, "the subject")
	equal(got.Properties.CreationTime.UnixMilli(), created.UnixMilli(), "the creation time")
	equal(got.ApplicationProperties, sent.ApplicationProperties, "the application's properties")
	equal(got.Annotations["x-opt-dock"], "north", "the annotation")
	value := map[string]any{"tea": int64(2)}
	check(sender.Send(c.ctx, &amqp.Message{Value: value}, nil))
	equal(must(receiver.Receive(c.ctx, nil)).Value, value, "a value as the body")
}

func outcomes(c client) {
	sender, receiver := c.sender("outcomes"), c.receiver("outcomes")
	check(sender.Send(c.ctx, durable("crate"), nil))
	check(receiver.ReleaseMessage(c.ctx, c.expect(receiver, "crate")))
	second := c.expect(receiver, "crate")
	equal(second.Header.DeliveryCount, uint32(0), "failures after a release")
	check(receiver.ModifyMessage(c.ctx, second, &amqp.ModifyMessageOptions{DeliveryFailed: true}))
	third := c.expect(receiver, "crate")
	equal(third.Header.DeliveryCount, uint32(1), "failures")
	check(receiver.RejectMessage(c.ctx, third, nil))
	check(sender.Send(c.ctx, durable("unsettled"), nil))
	c.expect(receiver, "unsettled")
	check(receiver.Close(c.ctx))
	c.take(c.receiver("outcomes"), "unsettled")
}

// More messages than the library's session window of 5,000 frames.
func pipelining(c client) {
	sender, receipts := c.sender("many"), make([]amqp.SendReceipt, 6000)
	for number := range receipts {
		receipts[number] = must(sender.SendWithReceipt(c.ctx, amqp.NewMessage([]byte(strconv.Itoa(number))), nil))
	}
	receiver := c.receiverWith("many", amqp.ReceiverOptions{Credit: 500})
	for number, receipt := range receipts {
		c.accepted(receipt)
		c.take(receiver, strconv.Itoa(number))
	}
}

func selector(c client) {
	sender := c.sender("colours")
	for _, colour := range []string{"red", "blue"} {
		message := durable(colour)
		message.ApplicationProperties = map[string]any{"colour": colour}
		check(sender.Send(c.ctx, message, nil))
	}
	filters := []amqp.LinkFilter{amqp.NewSelectorFilter("colour = 'blue'")}
	c.take(c.receiverWith("colours", amqp.ReceiverOptions{Filters: filters}), "blue")
	c.take(c.receiver("colours"), "red")
}

func drain(c client) {
	// The library drains with a credit of 0, which neither ActiveMQ answers.
	if os.Getenv("ORIGINAL_BROKER") != "" {
		return
	}
	sender, receiver := c.sender("drained"), c.receiverWith("drained", amqp.ReceiverOptions{Credit: -1})
	check(sender.Send(c.ctx, durable("before"), nil))
	check(receiver.IssueCredit(5))
	c.take(receiver, "before")
	check(receiver.DrainCredit(c.ctx, nil))
	check(sender.Send(c.ctx, durable("after"), nil))
	c.take(c.receiver("drained"), "after")
}

func requestAndReply(c client) {
	replies := must(c.session.NewReceiver(c.ctx, "", &amqp.ReceiverOptions{DynamicAddress: true}))
	request, address := durable("question"), replies.Address()
	request.Properties = &amqp.MessageProperties{ReplyTo: &address}
	check(c.sender("questions").Send(c.ctx, request, nil))
	connected(c.ctx, func(server client) {
		reply, question := durable("answer"), server.take(server.receiver("questions"), "question")
		reply.Properties = &amqp.MessageProperties{To: question.Properties.ReplyTo}
		check(must(server.session.NewSender(c.ctx, "", nil)).Send(c.ctx, reply, nil))
	})
	c.take(replies, "answer")
}

func connected(ctx context.Context, work func(client)) {
	connection := must(amqp.Dial(ctx, os.Getenv("AMQP_URI"), nil))
	defer connection.Close()
	work(client{ctx, must(connection.NewSession(ctx, nil))})
}

func (c client) sender(queue string) *amqp.Sender {
	return must(c.session.NewSender(c.ctx, queue, &amqp.SenderOptions{TargetCapabilities: asQueue}))
}

func (c client) receiver(queue string) *amqp.Receiver {
	return c.receiverWith(queue, amqp.ReceiverOptions{})
}

func (c client) receiverWith(queue string, options amqp.ReceiverOptions) *amqp.Receiver {
	options.SourceCapabilities = asQueue
	return must(c.session.NewReceiver(c.ctx, queue, &options))
}

func (c client) accepted(receipt amqp.SendReceipt) {
	equal(must(receipt.Wait(c.ctx)), &amqp.StateAccepted{}, "the outcome")
}

// expect leaves the next message unsettled, and take accepts it.
func (c client) expect(receiver *amqp.Receiver, body string) *amqp.Message {
	message := must(receiver.Receive(c.ctx, nil))
	equal(string(message.GetData()), body, "the next message")
	return message
}

func (c client) take(receiver *amqp.Receiver, body string) *amqp.Message {
	message := c.expect(receiver, body)
	check(receiver.AcceptMessage(c.ctx, message))
	return message
}

func durable(body string) *amqp.Message {
	return &amqp.Message{Header: &amqp.MessageHeader{Durable: true}, Data: [][]byte{[]byte(body)}}
}

func equal(got, expected any, what string) {
	if !reflect.DeepEqual(got, expected) {
		panic(fmt.Sprintf("%s: expected %v, got %v", what, expected, got))
	}
}

func must[T any](value T, err error) T {
	check(err)
	return value
}

func check(err error) {
	if err != nil {
		panic(err)
	}
}
