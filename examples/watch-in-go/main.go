// Prints the partitions of all topics, and then each change: go run . HOST:PORT HOST:PORT HOST:PORT
package main

import (
	"context"
	"fmt"
	"log"
	"os"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/status"

	pb "leaders/klamm/v1"
)

func main() {
	controllers, request := os.Args[1:], &pb.WatchPartitionsRequest{}
	if len(controllers) == 0 {
		log.Fatal("usage: go run . HOST:PORT...")
	}
	for i := 0; ; i++ {
		err := watch(controllers[i%len(controllers)], request)
		if code := status.Code(err); code != codes.Unavailable && code != codes.Canceled {
			log.Fatal(err)
		}
		log.Print("trying the next controller: ", err)
		time.Sleep(100 * time.Millisecond)
	}
}

// watch prints events until the controller fails, and keeps the token for the next call in request.
func watch(address string, request *pb.WatchPartitionsRequest) error {
	connection, err := grpc.NewClient(address, grpc.WithTransportCredentials(insecure.NewCredentials()))
	if err != nil {
		return err
	}
	defer connection.Close()
	ctx, cancel := context.WithCancel(context.Background())
	silence := time.AfterFunc(3*time.Second, cancel) // A frozen controller keeps its connections.
	stream, err := pb.NewMetadataServiceClient(connection).WatchPartitions(ctx, request)
	var events []*pb.PartitionEvent // If the call fails, the next one sends these again.
	for err == nil {
		var response *pb.WatchPartitionsResponse
		if response, err = stream.Recv(); err == nil {
			silence.Reset(3 * time.Second)
			events = append(events, response.Events...)
			if response.Fragment {
				continue // The rest of a change follows.
			}
			for _, event := range events {
				p := event.Partition
				fmt.Println(event.Topic, p.Partition, "leader", p.LeaderId, "isr", p.Isr, event.Type)
			}
			events = nil
			request.ResumeToken = response.ResumeToken
		}
	}
	return err
}
