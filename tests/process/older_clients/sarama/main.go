// The steps of Sarama 1.38. ../steps.py describes the arguments and the output.
package main

import (
	"errors"
	"fmt"
	"io"
	"os"
	"reflect"
	"syscall"
	"time"

	"github.com/Shopify/sarama"
	"github.com/xdg-go/scram"
)

const (
	user     = "alice"
	password = "alice-secret"
	deadline = time.Minute
)

var (
	addresses = []string{os.Args[1]}
	mechanism = os.Args[2]
	name      = os.Args[3]
)

func main() {
	for _, step := range steps {
		result := run(step.run)
		fmt.Printf("%s: %s\n", step.name, result)
		if step.name == "connect" && result != "ok" {
			return
		}
	}
}

// run gives each step a new client, since Sarama keeps a connection that the broker has closed.
// A step fails by panicking.
func run(step func(sarama.ClusterAdmin)) (result string) {
	defer func() {
		if failure := recover(); failure != nil {
			result = fmt.Sprintf("%q", fmt.Sprint(failure))
			if err, isError := failure.(error); isError && isDisconnection(err) {
				result = "disconnected: " + result
			}
		}
	}()
	admin := must(sarama.NewClusterAdmin(addresses, newConfig()))
	defer admin.Close()
	step(admin)
	return "ok"
}

// isDisconnection reports whether an error means that the broker has closed the connection.
// A consumer's fetches, heartbeats and commits share one connection, so the first error that it
// reports depends on what each of them was doing at that moment.
func isDisconnection(err error) bool {
	for _, cause := range []error{io.EOF, syscall.ECONNRESET, syscall.EPIPE, sarama.ErrNotConnected} {
		if errors.Is(err, cause) {
			return true
		}
	}
	return false
}

// newConfig leaves the version of SaslHandshake at its default, which is 0.
func newConfig() *sarama.Config {
	config := sarama.NewConfig()
	config.Version = sarama.V2_8_0_0
	config.Metadata.Retry.Max = 30
	config.Producer.Retry.Max = 100
	config.Producer.Return.Successes = true
	config.Consumer.Return.Errors = true
	config.Consumer.Offsets.Initial = sarama.OffsetOldest
	config.Consumer.Offsets.AutoCommit.Enable = false
	config.Consumer.MaxWaitTime = 100 * time.Millisecond
	config.Net.SASL.Enable = mechanism != "NONE"
	config.Net.SASL.Mechanism = sarama.SASLMechanism(mechanism)
	config.Net.SASL.User = user
	config.Net.SASL.Password = password
	config.Net.SASL.SCRAMClientGeneratorFunc = func() sarama.SCRAMClient { return &scramClient{} }
	return config
}

type scramClient struct{ *scram.ClientConversation }

func (c *scramClient) Begin(user, password, authorizationID string) error {
	hash := scram.SHA256
	if mechanism == sarama.SASLTypeSCRAMSHA512 {
		hash = scram.SHA512
	}
	c.ClientConversation = must(hash.NewClient(user, password, authorizationID)).NewConversation()
	return nil
}

func check(err error) {
	if err != nil && !errors.Is(err, sarama.ErrNoError) {
		panic(err)
	}
}

func must[T any](value T, err error) T {
	check(err)
	return value
}

func expect[T any](found, expected T) {
	if !reflect.DeepEqual(found, expected) {
		panic(fmt.Sprintf("%v instead of %v", found, expected))
	}
}

// eventually asks until the broker has learned of a change.
func eventually(condition func() bool) {
	for began := time.Now(); !condition(); {
		if time.Since(began) > deadline {
			panic("timed out")
		}
	}
}
