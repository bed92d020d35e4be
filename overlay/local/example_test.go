package local_test

import (
	"context"
	"errors"
	"fmt"
	"log"
	"time"

	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/event"
	"github.com/heddle-net/heddle/overlay/local"
)

// Create a network, attach a workload to it, and detach the workload again.
func Example() {
	socket, stop := startFakeDaemon() // use local.DefaultSocket for the real daemon
	defer stop()

	c := local.NewClient(socket)
	defer c.Close()
	ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
	defer cancel()

	network, err := c.CreateNetwork(ctx, overlay.NetworkSpec{
		Name: "blue", Driver: overlay.DriverOverlay, IPv4: true,
	})
	if err != nil {
		log.Fatal(err)
	}

	// Without a target, the daemon creates the namespace /run/netns/web.
	reply, err := c.Attach(ctx, overlay.AttachRequest{Name: "web", Network: network.Name})
	if err != nil {
		log.Fatal(err)
	}
	fmt.Println(reply.Endpoint.Name, "has", reply.Endpoint.IPv4, "in", reply.Endpoint.NetworkName)

	if _, err := c.Detach(ctx, overlay.DetachRequest{Name: "web"}); err != nil {
		log.Fatal(err)
	}
	// Output: web has 10.64.0.2/24 in blue
}

// Errors from the daemon keep their kind.
func ExampleClient_Network() {
	socket, stop := startFakeDaemon()
	defer stop()

	c := local.NewClient(socket)
	defer c.Close()

	network, err := c.Network(context.Background(), "red")
	switch {
	case err == nil:
		fmt.Println("found", network.ID)
	case errors.Is(err, local.ErrNoDaemon):
		fmt.Println("the daemon is not running")
	case overlay.KindOf(err) == overlay.NotFound:
		fmt.Println("no such network")
	default:
		log.Fatal(err)
	}
	// Output: no such network
}

// Read events page by page. To follow them, set Wait and keep going after an empty page.
func ExampleClient_Events() {
	socket, stop := startFakeDaemon()
	defer stop()

	c := local.NewClient(socket)
	defer c.Close()

	var req event.Request
	for {
		page, err := c.Events(context.Background(), req)
		if err != nil {
			log.Fatal(err)
		}
		if len(page.Events) == 0 {
			break
		}
		for _, e := range page.Events {
			fmt.Println(e.Kind, e.Name, e.Action)
		}
		req.After = page.Next
	}
	// Output:
	// network blue created
	// endpoint web attached
}
