package main

import (
	"crypto/tls"
	"crypto/x509"
	"os"

	"github.com/segmentio/kafka-go"
	"github.com/segmentio/kafka-go/sasl/scram"
)

// With KAFKA_MECHANISM, all readers and writers log in by SCRAM.
func init() {
	hashes := map[string]scram.Algorithm{"SCRAM-SHA-256": scram.SHA256, "SCRAM-SHA-512": scram.SHA512}
	hash, isScram := hashes[os.Getenv("KAFKA_MECHANISM")]
	if !isScram {
		return
	}

	ca, err := os.ReadFile(os.Getenv("KAFKA_CA"))
	check(err)
	roots := x509.NewCertPool()
	roots.AppendCertsFromPEM(ca)
	login, err := scram.Mechanism(hash, os.Getenv("KAFKA_USER"), os.Getenv("KAFKA_PASSWORD"))
	check(err)

	kafka.DefaultDialer.TLS = &tls.Config{RootCAs: roots}
	kafka.DefaultDialer.SASLMechanism = login
	kafka.DefaultTransport = &kafka.Transport{TLS: &tls.Config{RootCAs: roots}, SASL: login}
}
