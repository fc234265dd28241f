// `produce` and `consume` of ../clients.py, with segmentio/kafka-go.
package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"log"
	"os"
	"strings"
	"time"

	"github.com/segmentio/kafka-go"
	"github.com/segmentio/kafka-go/protocol"
)

const (
	abortMarkerKey  = "\x00\x00\x00\x00"
	commitMarkerKey = "\x00\x00\x00\x01"
)

var servers = strings.Split(os.Getenv("KAFKA_SERVERS"), ",")

func main() {
	switch command := os.Args[1]; command {
	case "produce":
		input, err := io.ReadAll(os.Stdin)
		check(err)
		for _, codec := range os.Args[3:] {
			produce(os.Args[2]+"-"+codec, codec, string(input))
		}
	case "consume":
		consume(os.Args[2], os.Args[3:])
	default:
		log.Fatalf("unknown command %s", command)
	}
}

func check(err error) {
	if err != nil {
		log.Fatal(err)
	}
}

func produce(topic, codec, input string) {
	var messages []kafka.Message
	for line := range strings.Lines(input) {
		key, value, _ := strings.Cut(strings.TrimSuffix(line, "\n"), "\t")
		message := kafka.Message{Key: []byte(key), Headers: []kafka.Header{{Key: "origin", Value: []byte("kafka")}}}
		if value != "" {
			message.Value = []byte(value)
		}
		messages = append(messages, message)
	}

	writer := &kafka.Writer{
		Addr:                   kafka.TCP(servers...),
		Topic:                  topic,
		AllowAutoTopicCreation: true,
		RequiredAcks:           kafka.RequireAll,
		BatchSize:              len(messages),
		MaxAttempts:            100,
	}
	check(writer.Compression.UnmarshalText([]byte(codec)))

	// The writer does not wait until a topic that it has created is ready.
	err := writer.WriteMessages(context.Background(), messages...)
	for isNotReady(err) {
		time.Sleep(100 * time.Millisecond)
		err = writer.WriteMessages(context.Background(), messages...)
	}
	check(err)
	check(writer.Close())
}

func isNotReady(err error) bool {
	// All messages are in one batch, so they have the same error.
	if each, ok := err.(kafka.WriteErrors); ok {
		err = each[0]
	}
	return errors.Is(err, kafka.LeaderNotAvailable) || errors.Is(err, kafka.UnknownTopicOrPartition) ||
		errors.Is(err, protocol.ErrNoLeader) || errors.Is(err, protocol.ErrNoTopic)
}

func consume(group string, topics []string) {
	config := kafka.ReaderConfig{
		Brokers:           servers,
		GroupID:           group,
		GroupTopics:       topics,
		SessionTimeout:    6 * time.Second,
		HeartbeatInterval: 500 * time.Millisecond,
		CommitInterval:    100 * time.Millisecond,
		JoinGroupBackoff:  500 * time.Millisecond,
		MaxAttempts:       100,
		MaxWait:           3 * time.Second,
		ErrorLogger:       log.Default(),
	}
	if os.Getenv("KAFKA_READ_COMMITTED") != "" {
		config.IsolationLevel = kafka.ReadCommitted
	}
	if os.Getenv("KAFKA_SMALL_FETCHES") != "" {
		config.MaxBytes = 1
	}

	reader := kafka.NewReader(config)
	for {
		message, err := reader.FetchMessage(context.Background())
		check(err)
		show(message)
		check(reader.CommitMessages(context.Background(), message))
	}
}

func show(message kafka.Message) {
	key, value := string(message.Key), string(message.Value)
	if key == abortMarkerKey || key == commitMarkerKey {
		key, value = "|", ""
	} else if message.Value == nil {
		value = "NULL"
	}

	var headers []string
	for _, header := range message.Headers {
		headers = append(headers, header.Key+"="+string(header.Value))
	}
	fmt.Printf("%s\t%d\t%d\t%d\t%s\t%s\t%s\n", message.Topic, message.Partition, message.Offset,
		message.Time.UnixMilli(), key, value, strings.Join(headers, ","))
}
