//go:build linux

package main

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"time"

	"github.com/miekg/dns"

	"github.com/heddle-net/heddle/e2e/lab"
	"github.com/heddle-net/heddle/e2e/probe"
)

// lookups compares the queries that heddle forwards with the same queries on a host with only Docker.
// Its names have one address each, so heddle reuses the answers (decision 102); other lookups are slower than Docker's.
func (b *bench) lookups(ctx context.Context) error {
	return b.besidePlainDocker(ctx, func(ours, plain dockerHost) error {
		first, err := ours.startLookupClient(ctx)
		second, secondErr := plain.startLookupClient(ctx)
		if err := errors.Join(err, secondErr); err != nil {
			return err
		}
		clients := [2]string{first, second}
		return errors.Join(b.compareLookups(clients, "a name on a bridge", "db.", 0.9), b.compareLookups(clients, "an external name", "example.test.", 1.5))
	})
}

// startLookupClient starts the host's resolver and db, and returns the namespace of a container in both networks.
func (d dockerHost) startLookupClient(ctx context.Context) (string, error) {
	_, err := d.host.Start(lab.Command{Args: probe.Args("nameserver")})
	err = errors.Join(err, d.host.Run(ctx, "sh", "-c", "echo nameserver 127.0.0.53 >/etc/resolv.conf"))
	_, dbErr := d.run(ctx, "db", "own")
	client, clientErr := d.run(ctx, "client", "own")
	return d.NetNS(client), errors.Join(err, dbErr, clientErr, d.host.Run(ctx, "docker", "network", "connect", "shared", "client"))
}

func (b *bench) compareLookups(clients [2]string, what, name string, want float64) error {
	ratios, err := repeat(15, func(int) (_ float64, err error) {
		var took [2]float64
		for _, i := range rand.Perm(2) {
			err = errors.Join(err, lab.InNetNS(clients[i], func() (err error) {
				took[i], err = lookupTime(name)
				return err
			}))
		}
		return took[1] / took[0], err
	})
	b.add(result{
		Name: "speed of repeated lookups of " + what + ", relative to Docker alone", Unit: "ratio",
		Note: "mean latency at 1,000 queries per second; one address; interleaved pairs", Targets: []target{atLeast(median, want)},
	}, ratios)
	return err
}

// lookupTime returns the total latency of some queries, each from a new socket, in milliseconds.
func lookupTime(name string) (total float64, _ error) {
	tick := time.Tick(time.Millisecond)
	for range 300 {
		<-tick
		reply, took, err := new(dns.Client).Exchange(new(dns.Msg).SetQuestion(name, dns.TypeA), "127.0.0.11:53")
		if err != nil || len(reply.Answer) != 1 {
			return 0, fmt.Errorf("the lookup of %s returned %v, %v", name, reply, err)
		}
		total += 1000 * took.Seconds()
	}
	return total, nil
}
