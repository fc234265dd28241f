package main

import (
	"crypto/tls"
	"crypto/x509"
	"os"

	"github.com/Shopify/sarama"
	"github.com/xdg-go/scram"
)

// The default settings, and with KAFKA_MECHANISM a login by SCRAM.
func newConfig() *sarama.Config {
	config := sarama.NewConfig()
	mechanism := os.Getenv("KAFKA_MECHANISM")
	hashes := map[string]scram.HashGeneratorFcn{"SCRAM-SHA-256": scram.SHA256, "SCRAM-SHA-512": scram.SHA512}
	hash, isScram := hashes[mechanism]
	if !isScram {
		return config
	}

	roots := x509.NewCertPool()
	roots.AppendCertsFromPEM(must(os.ReadFile(os.Getenv("KAFKA_CA"))))
	config.Net.TLS.Enable = true
	config.Net.TLS.Config = &tls.Config{RootCAs: roots}

	config.Net.SASL.Enable = true
	config.Net.SASL.Version = sarama.SASLHandshakeV0
	config.Net.SASL.Mechanism = sarama.SASLMechanism(mechanism)
	config.Net.SASL.User = os.Getenv("KAFKA_USER")
	config.Net.SASL.Password = os.Getenv("KAFKA_PASSWORD")
	config.Net.SASL.SCRAMClientGeneratorFunc = func() sarama.SCRAMClient { return &conversation{hash: hash} }
	return config
}

type conversation struct {
	*scram.ClientConversation
	hash scram.HashGeneratorFcn
}

func (it *conversation) Begin(user, password, identity string) error {
	it.ClientConversation = must(it.hash.NewClient(user, password, identity)).NewConversation()
	return nil
}
