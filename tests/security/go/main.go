// See ../clients.rs.
package main

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"fmt"
	"os"
	"strings"

	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/sasl"
	"github.com/twmb/franz-go/pkg/sasl/oauth"
	"github.com/twmb/franz-go/pkg/sasl/plain"
	"github.com/twmb/franz-go/pkg/sasl/scram"
)

func must[T any](value T, err error) T {
	if err != nil {
		panic(err)
	}
	return value
}

func main() {
	password := os.Getenv("PASSWORD")
	mechanisms := map[string]sasl.Mechanism{
		"PLAIN":         plain.Auth{User: "alice", Pass: password}.AsMechanism(),
		"SCRAM-SHA-256": scram.Auth{User: "alice", Pass: password}.AsSha256Mechanism(),
		"SCRAM-SHA-512": scram.Auth{User: "alice", Pass: password}.AsSha512Mechanism(),
		"OAUTHBEARER":   oauth.Auth{Token: string(must(os.ReadFile("token")))}.AsMechanism(),
	}
	for offset, way := range os.Args[1:] {
		parts := strings.Split(way, ",")
		from := map[string]map[int32]kgo.Offset{"orders": {0: kgo.NewOffset().At(int64(offset))}}
		options := []kgo.Opt{kgo.SeedBrokers(parts[2]), kgo.ConsumePartitions(from)}
		secure := &tls.Config{RootCAs: x509.NewCertPool()}
		secure.RootCAs.AppendCertsFromPEM(must(os.ReadFile("ca.pem")))
		if mechanism, found := mechanisms[parts[1]]; found {
			options = append(options, kgo.SASL(mechanism))
		} else {
			own := must(tls.LoadX509KeyPair("client-alice.pem", "client-alice.pem"))
			secure.Certificates = []tls.Certificate{own}
		}
		if strings.HasSuffix(parts[0], "SSL") {
			options = append(options, kgo.DialTLSConfig(secure))
		}
		client := must(kgo.NewClient(options...))
		record := &kgo.Record{Topic: "orders", Value: []byte(way)}
		must(client.ProduceSync(context.Background(), record).First())
		fetches := client.PollRecords(context.Background(), 1)
		fmt.Println(string(must(fetches.Records(), fetches.Err())[0].Value))
		client.Close()
	}
}
