// Logs in with franz-go, produces one record, and prints the first record of the topic.
//
// Arguments: server, topic, trusted certificate, mechanism, user, secret.
// The secret is a password, a token, a keytab or a key store, depending on the mechanism.
package main

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"fmt"
	"log"
	"os"
	"time"

	"github.com/jcmturner/gokrb5/v8/client"
	"github.com/jcmturner/gokrb5/v8/config"
	"github.com/jcmturner/gokrb5/v8/keytab"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/sasl/kerberos"
	"github.com/twmb/franz-go/pkg/sasl/oauth"
	"github.com/twmb/franz-go/pkg/sasl/plain"
	"github.com/twmb/franz-go/pkg/sasl/scram"
)

func must[T any](value T, err error) T {
	if err != nil {
		log.Fatal(err)
	}
	return value
}

func main() {
	server, topic, trusted, mechanism, user, secret := os.Args[1], os.Args[2], os.Args[3], os.Args[4], os.Args[5], os.Args[6]
	encryption := &tls.Config{RootCAs: x509.NewCertPool()}
	encryption.RootCAs.AppendCertsFromPEM(must(os.ReadFile(trusted)))
	options := []kgo.Opt{kgo.SeedBrokers(server), kgo.ConsumeTopics(topic), kgo.DefaultProduceTopic(topic)}
	switch mechanism {
	case "certificate":
		encryption.Certificates = []tls.Certificate{must(tls.LoadX509KeyPair(secret, secret))}
	case "PLAIN":
		options = append(options, kgo.SASL(plain.Auth{User: user, Pass: secret}.AsMechanism()))
	case "SCRAM-SHA-256", "token":
		options = append(options, kgo.SASL(scram.Auth{User: user, Pass: secret, IsToken: mechanism == "token"}.AsSha256Mechanism()))
	case "SCRAM-SHA-512":
		options = append(options, kgo.SASL(scram.Auth{User: user, Pass: secret}.AsSha512Mechanism()))
	case "OAUTHBEARER":
		options = append(options, kgo.SASL(oauth.Auth{Token: secret}.AsMechanism()))
	case "GSSAPI":
		settings := must(config.Load(os.Getenv("KRB5_CONFIG")))
		tickets := client.NewWithKeytab(user, settings.LibDefaults.DefaultRealm, must(keytab.Load(secret)), settings)
		options = append(options, kgo.SASL(kerberos.Auth{Client: tickets, Service: "kafka", PersistAfterAuth: true}.AsMechanism()))
	}
	kafka := must(kgo.NewClient(append(options, kgo.DialTLSConfig(encryption))...))
	defer kafka.Close()
	ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
	defer cancel()
	must(kafka.ProduceSync(ctx, kgo.StringRecord("hello")).First())
	fetches := kafka.PollFetches(ctx)
	fmt.Println(string(must(fetches.Records(), fetches.Err())[0].Value))
}
