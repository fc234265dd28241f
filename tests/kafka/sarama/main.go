// `produce`, `consume` and `admin` of ../clients.py, with an old sarama. It ignores ApiVersions,
// and with its default Config.Version it sends versions that Kafka 4.0 removed.
package main

import (
	"context"
	"fmt"
	"io"
	"log"
	"os"
	"strings"
	"time"

	"github.com/Shopify/sarama"
)

var servers = strings.Split(os.Getenv("KAFKA_SERVERS"), ",")

func main() {
	sarama.Logger = log.Default()
	switch os.Args[1] {
	case "produce":
		input := string(must(io.ReadAll(os.Stdin)))
		for _, codec := range os.Args[3:] {
			produce(os.Args[2]+"-"+codec, codec, input)
		}
	case "consume":
		consume(os.Args[2], os.Args[3:])
	case "admin":
		administer()
	}
}

func must[T any](value T, err error) T {
	check(err)
	return value
}

func check(err error) {
	if err != nil {
		log.Panic(err)
	}
}

func produce(topic, codec, input string) {
	config := newConfig()
	check(config.Producer.Compression.UnmarshalText([]byte(codec)))
	config.Producer.Idempotent, config.Producer.Return.Successes = true, true
	config.Producer.RequiredAcks, config.Net.MaxOpenRequests = sarama.WaitForAll, 1
	config.Metadata.Retry.Max, config.Producer.Retry.Max = 100, 100
	producer := must(sarama.NewSyncProducer(servers, config))
	for line := range strings.Lines(input) {
		key, value, _ := strings.Cut(strings.TrimSuffix(line, "\n"), "\t")
		message := &sarama.ProducerMessage{Topic: topic, Key: sarama.StringEncoder(key)}
		message.Headers = []sarama.RecordHeader{{Key: []byte("origin"), Value: []byte("kafka")}}
		if value != "" {
			message.Value = sarama.StringEncoder(value)
		}
		_, _, err := producer.SendMessage(message)
		check(err)
	}
	check(producer.Close())
}

func consume(name string, topics []string) {
	config := newConfig()
	config.Consumer.Offsets.Initial = sarama.OffsetOldest
	config.Consumer.Group.Heartbeat.Interval = 500 * time.Millisecond
	if os.Getenv("KAFKA_READ_COMMITTED") != "" {
		config.Consumer.IsolationLevel = sarama.ReadCommitted
	}
	if os.Getenv("KAFKA_IS_APACHE") != "" {
		// Without a retention, sarama sends a version of OffsetCommit that Kafka 4.0 removed.
		config.Consumer.Offsets.Retention = time.Hour
	}
	group := must(sarama.NewConsumerGroup(servers, name, config))
	for {
		check(group.Consume(context.Background(), topics, printer{}))
	}
}

type printer struct{}

func (printer) Setup(sarama.ConsumerGroupSession) error   { return nil }
func (printer) Cleanup(sarama.ConsumerGroupSession) error { return nil }

func (printer) ConsumeClaim(session sarama.ConsumerGroupSession, claim sarama.ConsumerGroupClaim) error {
	for it := range claim.Messages() {
		if it.Value == nil {
			it.Value = []byte("NULL")
		}
		var headers []string
		for _, header := range it.Headers {
			headers = append(headers, fmt.Sprintf("%s=%s", header.Key, header.Value))
		}
		fmt.Printf("%s\t%d\t%d\t%d\t%s\t%s\t%s\n",
			it.Topic, it.Partition, it.Offset, it.Timestamp.UnixMilli(), it.Key, it.Value, strings.Join(headers, ","))
		session.MarkMessage(it, "")
	}
	return nil
}

func administer() {
	admin, codec := must(sarama.NewClusterAdmin(servers, newConfig())), "zstd"
	settings := map[string]*string{"compression.type": &codec}
	check(admin.CreateTopic("admin", &sarama.TopicDetail{NumPartitions: 1, ReplicationFactor: 3, ConfigEntries: settings}, false))
	for _, it := range must(admin.DescribeConfig(sarama.ConfigResource{Type: sarama.TopicResource, Name: "admin"})) {
		if !it.Default {
			fmt.Println(it.Name, it.Value)
		}
	}
	must(admin.ListTopics())
	fmt.Println("directories", len(must(admin.DescribeLogDirs([]int32{1}))[1]))
	fmt.Println("ACLs", len(must(admin.ListAcls(sarama.AclFilter{}))))
	check(admin.DeleteTopic("admin"))
}
