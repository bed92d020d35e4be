//go:build linux

package probe

import (
	"context"
	"encoding/json"
	"flag"
	"fmt"
	"net"
	"os"
	"os/signal"
	"strings"
	"time"
)

// answer [-port 8080] -name N: replies to each TCP byte and each UDP packet with its name and the
// client's address, until it is killed. It prints a line once it is listening.
func answer(args []string) error {
	f := flag.NewFlagSet("answer", flag.ExitOnError)
	port := f.Int("port", 8080, "TCP and UDP port")
	name := f.String("name", "", "name to reply with")
	_ = f.Parse(args)
	l, err := net.Listen("tcp", fmt.Sprintf(":%d", *port))
	if err != nil {
		return err
	}
	u, err := net.ListenPacket("udp", fmt.Sprintf(":%d", *port))
	if err != nil {
		return err
	}
	text := func(a net.Addr) []byte {
		host, _, _ := net.SplitHostPort(a.String())
		return fmt.Appendf(nil, "%s %s\n", *name, host)
	}
	fmt.Println("listening on port", *port)
	go func() {
		for b := make([]byte, 1500); ; {
			_, from, err := u.ReadFrom(b)
			if err != nil {
				return
			}
			_, _ = u.WriteTo(text(from), from)
		}
	}()
	for {
		c, err := l.Accept()
		if err != nil {
			return err
		}
		go func() {
			defer c.Close()
			for b := make([]byte, 1); ; {
				if _, err := c.Read(b); err != nil {
					return
				}
				if _, err := c.Write(text(c.RemoteAddr())); err != nil {
					return
				}
			}
		}()
	}
}

// GreetResult is the output of greet: reply counts by server name and by the client address that
// the server saw, the errors, and the longest response time.
type GreetResult struct {
	By, From map[string]int
	Errors   []string
	Longest  time.Duration
}

// greet [-proto tcp] [-n 100] [-every 0] [-timeout 2s] [-keep] [-until NAME] [-from PORT] ADDR:PORT:
// sends requests to an answer probe and prints a GreetResult as JSON. Each request uses a new
// connection or UDP flow unless -keep is set.
func greet(args []string) error {
	f := flag.NewFlagSet("greet", flag.ExitOnError)
	proto := f.String("proto", "tcp", "tcp or udp")
	count := f.Int("n", 100, "number of requests; 0 means until SIGINT")
	every := f.Duration("every", 0, "interval between requests")
	keep := f.Bool("keep", false, "send all requests over one connection or flow")
	timeout := f.Duration("timeout", 2*time.Second, "timeout for each reply")
	until := f.String("until", "", "stop after a reply from the server with this name")
	from := f.Int("from", 0, "source port of the first UDP flow; each further flow takes the next")
	_ = f.Parse(args)
	dialer := net.Dialer{Timeout: *timeout}
	stop, cancel := signal.NotifyContext(context.Background(), os.Interrupt)
	defer cancel()
	out := GreetResult{By: map[string]int{}, From: map[string]int{}}
	var c net.Conn
	for i := 0; (*count == 0 || i < *count) && stop.Err() == nil && out.By[*until] == 0; i++ {
		begin := time.Now()
		err := func() (err error) {
			if c == nil {
				if *from != 0 {
					dialer.LocalAddr = &net.UDPAddr{Port: *from + i}
				}
				if c, err = dialer.Dial(*proto, f.Arg(0)); err != nil {
					return err
				}
			}
			if !*keep {
				defer func() { c.Close(); c = nil }()
			}
			by, from, err := greetOnce(c, *timeout)
			if err == nil {
				out.By[by]++
				out.From[from]++
			}
			return err
		}()
		if err != nil && len(out.Errors) < 100 {
			out.Errors = append(out.Errors, err.Error())
		}
		out.Longest = max(out.Longest, time.Since(begin))
		select {
		case <-stop.Done():
		case <-time.After(*every):
		}
	}
	return json.NewEncoder(os.Stdout).Encode(out)
}

// greetOnce sends one request and returns the server's name and the client address that it saw.
func greetOnce(c net.Conn, timeout time.Duration) (by, from string, err error) {
	_ = c.SetDeadline(time.Now().Add(timeout))
	if _, err := c.Write([]byte("?")); err != nil {
		return "", "", err
	}
	b := make([]byte, 200)
	n, err := c.Read(b)
	if err != nil {
		return "", "", err
	}
	by, from, _ = strings.Cut(strings.TrimSpace(string(b[:n])), " ")
	return by, from, nil
}
