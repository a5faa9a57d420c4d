// The load generator of benchmarks/quorum.py. A client in Python would be the limit for etcd and Kafka.
//
// It reads a Plan as JSON from stdin, and writes a Report as JSON to stdout. Requests arrive already
// encoded and responses are not decoded, so this program knows no schema, and costs every system the same.
package main

import (
	"bufio"
	"bytes"
	"context"
	"encoding/binary"
	"encoding/json"
	"fmt"
	"io"
	"log"
	"net"
	"os"
	"regexp"
	"strconv"
	"sync"
	"syscall"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"
)

// A Call is what one client sends, on a connection of its own.
type Call struct {
	Address string `json:"address"`
	Method  string `json:"method"` // A gRPC method. If it is empty, Request is a frame of Kafka's protocol.
	Request []byte `json:"request"`
}

// A Plan describes one measurement.
type Plan struct {
	Clients  []Call `json:"clients"`  // Each repeats its call, one at a time.
	Watchers []Call `json:"watchers"` // Each opens a gRPC stream, and reads it.
	// In each request, the zeros at the end of Stamp are replaced by the current time. So every change
	// sets a new value, from which a watcher can tell when the change was sent.
	Stamp     string  `json:"stamp"`
	PauseS    float64 `json:"pause_s"` // How long a client waits after each response.
	WarmUpS   float64 `json:"warm_up_s"`
	DurationS float64 `json:"duration_s"`
}

// A Report covers the time after the warm-up.
type Report struct {
	CallsMs      []float64 `json:"calls_ms"`
	DeliveriesMs []float64 `json:"deliveries_ms"` // From sending a change until one watcher has it.
	// One response of each length, for the caller to check. A response with an error is longer.
	Responses map[int][]byte `json:"responses"`
	Cores     float64        `json:"cores"` // The CPU use of this program.
}

var (
	plan         Plan
	stampPrefix  []byte
	stampDigits  int
	stampPattern *regexp.Regexp
	started      = time.Now()
	lock         sync.Mutex // Guards report.
	report       = newReport()
)

func newReport() *Report {
	return &Report{CallsMs: []float64{}, DeliveriesMs: []float64{}, Responses: map[int][]byte{}}
}

func check(err error) {
	if err != nil {
		log.Fatal(err)
	}
}

func sleep(seconds float64) {
	time.Sleep(time.Duration(seconds * float64(time.Second)))
}

func millisecondsSince(moment time.Time) float64 {
	return float64(time.Since(moment)) / float64(time.Millisecond)
}

func cpuSeconds() float64 {
	var usage syscall.Rusage
	check(syscall.Getrusage(syscall.RUSAGE_SELF, &usage))
	return time.Duration(usage.Utime.Nano() + usage.Stime.Nano()).Seconds()
}

// rawCodec lets gRPC send and receive messages that are already encoded.
type rawCodec struct{}

func (rawCodec) Name() string { return "proto" }

func (rawCodec) Marshal(message any) ([]byte, error) { return message.([]byte), nil }

func (rawCodec) Unmarshal(data []byte, message any) error {
	*message.(*[]byte) = data
	return nil
}

func dialGrpc(address string) *grpc.ClientConn {
	connection, err := grpc.NewClient(
		"passthrough:///"+address,
		grpc.WithTransportCredentials(insecure.NewCredentials()),
		grpc.WithDefaultCallOptions(grpc.ForceCodec(rawCodec{})),
		// With fixed windows, the client sends no pings to estimate the bandwidth.
		grpc.WithStaticStreamWindowSize(4<<20),
		grpc.WithStaticConnWindowSize(8<<20),
	)
	check(err)
	return connection
}

// connect returns a function that sends a request and returns its response.
func connect(call Call) func([]byte) []byte {
	if call.Method != "" {
		connection := dialGrpc(call.Address)
		return func(request []byte) (response []byte) {
			check(connection.Invoke(context.Background(), call.Method, request, &response))
			return response
		}
	}
	connection, err := net.Dial("tcp", call.Address)
	check(err)
	reader := bufio.NewReader(connection)
	return func(request []byte) []byte {
		_, err := connection.Write(request)
		check(err)
		var size uint32
		check(binary.Read(reader, binary.BigEndian, &size))
		response := make([]byte, size)
		_, err = io.ReadFull(reader, response)
		check(err)
		return response
	}
}

func runClient(call Call, ready *sync.WaitGroup) {
	exchange := connect(call)
	hasResponse := sync.OnceFunc(ready.Done)
	for {
		sent := time.Now()
		stamp := fmt.Appendf(nil, "%s%0*d", stampPrefix, stampDigits, sent.Sub(started).Nanoseconds())
		response := exchange(bytes.Replace(call.Request, []byte(plan.Stamp), stamp, 1))
		tookMs := millisecondsSince(sent)
		lock.Lock()
		report.CallsMs = append(report.CallsMs, tookMs)
		report.Responses[len(response)] = response
		lock.Unlock()
		hasResponse()
		sleep(plan.PauseS)
	}
}

func runWatcher(call Call, ready *sync.WaitGroup) {
	description := &grpc.StreamDesc{ServerStreams: true}
	stream, err := dialGrpc(call.Address).NewStream(context.Background(), description, call.Method)
	check(err)
	check(stream.SendMsg(call.Request))
	var message []byte
	check(stream.RecvMsg(&message))
	ready.Done()
	for {
		check(stream.RecvMsg(&message))
		for _, match := range stampPattern.FindAllSubmatch(message, -1) {
			sentNs, err := strconv.ParseInt(string(match[1]), 10, 64)
			check(err)
			tookMs := millisecondsSince(started.Add(time.Duration(sentNs)))
			lock.Lock()
			report.DeliveriesMs = append(report.DeliveriesMs, tookMs)
			lock.Unlock()
		}
	}
}

// startAll returns when each of the calls has had its first response.
func startAll(calls []Call, run func(Call, *sync.WaitGroup)) {
	var ready sync.WaitGroup
	ready.Add(len(calls))
	for _, call := range calls {
		go run(call, &ready)
	}
	ready.Wait()
}

func main() {
	check(json.NewDecoder(os.Stdin).Decode(&plan))
	stampPrefix = bytes.TrimRight([]byte(plan.Stamp), "0")
	stampDigits = len(plan.Stamp) - len(stampPrefix)
	stampPattern = regexp.MustCompile(fmt.Sprintf(`%s(\d{%d})`, stampPrefix, stampDigits))
	startAll(plan.Watchers, runWatcher)
	startAll(plan.Clients, runClient)
	sleep(plan.WarmUpS)

	lock.Lock()
	report = newReport()
	lock.Unlock()
	cpuBefore := cpuSeconds()
	sleep(plan.DurationS)
	lock.Lock()
	report.Cores = (cpuSeconds() - cpuBefore) / plan.DurationS
	check(json.NewEncoder(os.Stdout).Encode(report))
}
