// The commands of ../clients.py, with franz-go.
package main

import (
	"bufio"
	"context"
	"crypto/tls"
	"crypto/x509"
	"fmt"
	"log"
	"os"
	"strings"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"
)

var codecs = map[string]kgo.CompressionCodec{
	"none":   kgo.NoCompression(),
	"gzip":   kgo.GzipCompression(),
	"snappy": kgo.SnappyCompression(),
	"lz4":    kgo.Lz4Compression(),
	"zstd":   kgo.ZstdCompression(),
}

func main() {
	switch command := os.Args[1]; command {
	case "produce":
		produce(os.Args[2], os.Args[3:])
	case "consume":
		consume(os.Args[2], os.Args[3:])
	case "member":
		members(os.Args[2], os.Args[3], os.Args[4:])
	case "tick":
		tick(os.Args[2], os.Args[3], os.Args[4])
	case "copy":
		copyTopic(os.Args[2], os.Args[3])
	default:
		log.Fatalf("unknown command %s", command)
	}
}

func check(err error) {
	if err != nil {
		log.Fatal(err)
	}
}

func withServers(options ...kgo.Opt) []kgo.Opt {
	options = append(options,
		kgo.SeedBrokers(strings.Split(os.Getenv("KAFKA_SERVERS"), ",")...),
		kgo.WithLogger(kgo.BasicLogger(os.Stderr, kgo.LogLevelWarn, nil)))
	if user := os.Getenv("KAFKA_USER"); user != "" {
		ca, err := os.ReadFile(os.Getenv("KAFKA_CA"))
		check(err)
		roots := x509.NewCertPool()
		roots.AppendCertsFromPEM(ca)
		mechanism := login(user, os.Getenv("KAFKA_PASSWORD"))
		options = append(options, kgo.DialTLSConfig(&tls.Config{RootCAs: roots}), kgo.SASL(mechanism))
	}
	return options
}

func connect(options ...kgo.Opt) *kgo.Client {
	client, err := kgo.NewClient(withServers(options...)...)
	check(err)
	return client
}

func produce(prefix string, names []string) {
	var lines []string
	for input := bufio.NewScanner(os.Stdin); input.Scan(); {
		lines = append(lines, input.Text())
	}
	for _, name := range names {
		var records []*kgo.Record
		for _, line := range lines {
			key, value, _ := strings.Cut(line, "\t")
			headers := []kgo.RecordHeader{{Key: "origin", Value: []byte("kafka")}}
			record := &kgo.Record{Topic: prefix + "-" + name, Key: []byte(key), Headers: headers}
			if value != "" {
				record.Value = []byte(value)
			}
			records = append(records, record)
		}
		// The producer is idempotent by default.
		client := connect(kgo.AllowAutoTopicCreation(), kgo.ProducerBatchCompression(codecs[name]))
		check(client.ProduceSync(context.Background(), records...).FirstErr())
		client.Close()
	}
}

func consume(group string, topics []string) {
	options := []kgo.Opt{kgo.ConsumeTopics(topics...)}
	if os.Getenv("KAFKA_ASSIGN") == "" {
		options = append(options,
			kgo.ConsumerGroup(group),
			kgo.SessionTimeout(6*time.Second),
			kgo.HeartbeatInterval(500*time.Millisecond),
			kgo.AutoCommitInterval(100*time.Millisecond))
	}
	if os.Getenv("KAFKA_READ_COMMITTED") != "" {
		options = append(options, kgo.FetchIsolationLevel(kgo.ReadCommitted()))
	}
	client := connect(options...)
	for {
		fetches := client.PollFetches(context.Background())
		check(fetches.Err())
		for _, record := range fetches.Records() {
			value := "NULL"
			if record.Value != nil {
				value = string(record.Value)
			}
			var headers []string
			for _, header := range record.Headers {
				headers = append(headers, header.Key+"="+string(header.Value))
			}
			fmt.Printf("%s\t%d\t%d\t%d\t%s\t%s\t%s\n", record.Topic, record.Partition, record.Offset,
				record.Timestamp.UnixMilli(), record.Key, value, strings.Join(headers, ","))
		}
	}
}

func exists(file string) bool {
	_, err := os.Stat(file)
	return err == nil
}

func hold() {
	if exists("hold") {
		fmt.Println("holding")
		for exists("hold") {
			time.Sleep(20 * time.Millisecond)
		}
	}
}

func copyTopic(name, id string) {
	options := withServers(
		kgo.TransactionalID(id),
		kgo.ConsumerGroup(name),
		kgo.ConsumeTopics(name+"-in"),
		kgo.FetchIsolationLevel(kgo.ReadCommitted()),
		kgo.RecordPartitioner(kgo.ManualPartitioner()),
		kgo.SessionTimeout(6*time.Second),
		kgo.HeartbeatInterval(500*time.Millisecond))
	if usesConsumerProtocol() {
		options = append(options, kgo.ServerSideBalancer())
	}
	session, err := kgo.NewGroupTransactSession(options...)
	check(err)
	ctx := context.Background()
	for {
		// The client recovers from the errors that a poll reports, and logs them.
		var copies []*kgo.Record
		for _, it := range session.PollFetches(ctx).Records() {
			key, value := fmt.Append(nil, it.Partition), append([]byte("copy of "), it.Value...)
			copies = append(copies, &kgo.Record{Topic: name + "-out", Partition: it.Partition, Key: key, Value: value})
		}
		if len(copies) == 0 {
			continue
		}
		check(session.Begin())
		written := session.ProduceSync(ctx, copies...).FirstErr() == nil
		hold()
		committed, err := session.End(ctx, kgo.TransactionEndTry(written))
		check(err)
		fmt.Println(map[bool]string{true: "committed", false: "aborted"}[committed])
	}
}
