// The RabbitMQ client of queues.py: amqp ADDRESS RECORDS PREFETCH.
//
// It fills a quorum queue, consumes it from its leader with cumulative acks, and prints the records
// consumed per second. AMQP does not confirm acks, so the time ends with the last delivery.
package main

import (
	"fmt"
	"os"
	"strconv"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"
)

func must[T any](value T, err error) T {
	if err != nil {
		panic(err)
	}
	return value
}

func main() {
	records, prefetch := must(strconv.Atoi(os.Args[2])), must(strconv.Atoi(os.Args[3]))
	channel := must(must(amqp.Dial("amqp://" + os.Args[1])).Channel())
	settings := amqp.Table{"x-queue-type": "quorum", "x-quorum-initial-group-size": 3}
	queue := must(channel.QueueDeclare(fmt.Sprint("bench-", os.Getpid()), true, false, false, false, settings)).Name
	must(0, channel.Confirm(false))
	confirms := channel.NotifyPublish(make(chan amqp.Confirmation, records))
	record := amqp.Publishing{DeliveryMode: amqp.Persistent, Body: make([]byte, 256)}
	for range records {
		must(0, channel.Publish("", queue, false, false, record))
	}
	for range records {
		if !(<-confirms).Ack {
			panic("a record was not stored")
		}
	}
	must(0, channel.Qos(prefetch, 0, false))
	deliveries := must(channel.Consume(queue, "", false, false, false, false, nil))
	<-deliveries
	started := time.Now()
	for count := 2; count <= records; count++ {
		if delivery := <-deliveries; count%(prefetch/4) == 0 || count == records {
			must(0, delivery.Ack(true))
		}
	}
	fmt.Println(float64(records) / time.Since(started).Seconds())
	must(channel.QueueDelete(queue, false, false, false))
}
