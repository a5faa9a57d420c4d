// Reads lines of "TOPIC MS", and makes each topic keep its records for at least that long:
// go run ./retention HOST:PORT HOST:PORT HOST:PORT
package main

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"log"
	"os"
	"strconv"
	"time"

	"google.golang.org/genproto/googleapis/rpc/errdetails"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/status"

	pb "leaders/klamm/v1"
)

const (
	attemptsMax = 100
	callTimeout = 3 * time.Second // A frozen controller keeps its connections.
	retryPause  = 100 * time.Millisecond
)

var (
	errNoLeader = errors.New("no controller is active")
	errConflict = errors.New("the topic has changed since it was read")
)

// refusal is a definite error that another attempt would not cure.
type refusal struct{ error }

type cluster struct {
	addresses   []string // Queries go to the first one.
	active      string   // Changes go here. Empty if it is unknown.
	connections map[string]*grpc.ClientConn
}

func main() {
	c := &cluster{addresses: os.Args[1:], connections: map[string]*grpc.ClientConn{}}
	if len(c.addresses) == 0 {
		log.Fatal("usage: go run ./retention HOST:PORT...")
	}
	for lines := bufio.NewScanner(os.Stdin); lines.Scan(); {
		var topic string
		var ms int64
		if _, err := fmt.Sscan(lines.Text(), &topic, &ms); err != nil {
			log.Fatalf("a line must be TOPIC MS, got %q", lines.Text())
		}
		retention, err := c.retainAtLeast(topic, ms)
		if err != nil {
			log.Fatal(err)
		}
		fmt.Println(topic, "retention.ms", retention)
	}
}

// retainAtLeast returns the topic's retention once a controller has confirmed it. Each attempt reads
// the topic again and is conditional, so one that arrives late cannot undo a newer change.
func (c *cluster) retainAtLeast(topic string, leastMs int64) (int64, error) {
	outcome := "nothing was changed"
	var err error
	for range attemptsMax {
		var ms, offset int64
		if ms, offset, err = c.readRetention(topic); err == nil {
			if ms != -1 { // -1 keeps records forever.
				ms = max(ms, leastMs)
			}
			if err = c.findActive(); err == nil {
				if err = c.setRetention(topic, ms, offset); err == nil {
					return ms, nil
				}
				c.active = ""
				if isDefinite(err) {
					log.Print("not applied: ", err)
				} else {
					log.Print("outcome unknown: ", err)
					outcome = "the change may have been applied"
				}
			}
		}
		if !isTemporary(err) {
			break
		}
		c.addresses = append(c.addresses[1:], c.addresses[0])
		time.Sleep(retryPause)
	}
	return 0, fmt.Errorf("%s: %s: %w", topic, outcome, err)
}

// readRetention returns the topic's retention, and the offset at which it was read.
func (c *cluster) readRetention(topic string) (ms, offset int64, err error) {
	ctx, cancel := context.WithTimeout(context.Background(), callTimeout)
	defer cancel()
	request := &pb.DescribeTopicsRequest{Names: []string{topic}, WithEffectiveConfigs: true}
	response, err := pb.NewMetadataServiceClient(c.connect(c.addresses[0])).DescribeTopics(ctx, request)
	if err != nil {
		return 0, 0, err
	}
	for _, described := range response.Topics {
		for _, config := range described.EffectiveConfigs {
			if config.Name == "retention.ms" {
				ms, err = strconv.ParseInt(config.Value, 10, 64)
				return ms, response.Header.Offset, err
			}
		}
	}
	return 0, 0, refusal{errors.New("there is no such topic")}
}

// findActive looks for the controller that names itself as the leader, unless it is known. The
// addresses that controllers advertise may not work from here, as under Compose.
func (c *cluster) findActive() error {
	if c.active != "" {
		return nil
	}
	for _, address := range c.addresses {
		ctx, cancel := context.WithTimeout(context.Background(), callTimeout)
		request := &pb.FindControllerRequest{AfterEpoch: -1, MaxWaitMs: 1000}
		response, err := pb.NewMetadataServiceClient(c.connect(address)).FindController(ctx, request)
		cancel()
		if err == nil && response.Header.LeaderId == response.Header.ResponderId {
			c.active = address
			return nil
		}
	}
	return errNoLeader
}

// setRetention changes the topic, unless somebody has changed it since the offset.
func (c *cluster) setRetention(topic string, ms, offset int64) error {
	ctx, cancel := context.WithTimeout(context.Background(), callTimeout)
	defer cancel()
	request := &pb.IncrementalAlterConfigsRequest{
		IfUnchangedSince: &offset,
		Resources: []*pb.AlterConfigResource{{
			ResourceType: pb.ConfigResourceType_CONFIG_RESOURCE_TYPE_TOPIC,
			ResourceName: topic,
			Alterations: []*pb.AlterConfig{{
				Key:       "retention.ms",
				Operation: pb.AlterConfigOperation_ALTER_CONFIG_OPERATION_SET,
				Value:     new(strconv.FormatInt(ms, 10)),
			}},
		}},
	}
	response, err := pb.NewAdminServiceClient(c.connect(c.active)).IncrementalAlterConfigs(ctx, request)
	if err != nil {
		return err
	}
	switch result := response.Results[0]; result.ErrorCode {
	case pb.ErrorCode_ERROR_CODE_NONE:
		return nil
	case pb.ErrorCode_ERROR_CODE_INVALID_UPDATE_VERSION:
		return errConflict
	default:
		return refusal{errors.New(result.ErrorMessage)}
	}
}

func (c *cluster) connect(address string) *grpc.ClientConn {
	if c.connections[address] == nil {
		connection, err := grpc.NewClient(address, grpc.WithTransportCredentials(insecure.NewCredentials()))
		if err != nil {
			log.Fatal(err)
		}
		c.connections[address] = connection
	}
	return c.connections[address]
}

// reason returns why a controller failed a call, or "" if the error did not come from a controller.
func reason(err error) string {
	for _, detail := range status.Convert(err).Details() {
		if info, ok := detail.(*errdetails.ErrorInfo); ok && info.Domain == "klamm" {
			return info.Reason
		}
	}
	return ""
}

// isDefinite reports whether a failed change has not been applied, and never will be.
func isDefinite(err error) bool {
	switch reason(err) {
	case "COMMIT_UNKNOWN", "INTERNAL":
		return false
	case "": // A timeout or a lost connection proves nothing.
		return err == errConflict || errors.As(err, &refusal{}) || status.Code(err) == codes.Unimplemented
	}
	return true
}

// isTemporary reports whether another attempt may succeed.
func isTemporary(err error) bool {
	switch status.Code(err) {
	case codes.Unavailable, codes.DeadlineExceeded, codes.Canceled:
		return true
	}
	return err == errNoLeader || err == errConflict || reason(err) == "NOT_CONTROLLER" || reason(err) == "OVERLOADED"
}
