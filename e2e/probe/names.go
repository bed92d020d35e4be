//go:build linux

package probe

import (
	"bufio"
	"context"
	"encoding/binary"
	"errors"
	"flag"
	"fmt"
	"net"
	"os"
	"os/signal"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/miekg/dns"
	"golang.org/x/sys/unix"
)

// ask [-server A] [-type A] [-tcp] NAME: sends a DNS query, by default to the server in
// resolv.conf(5), and prints the response code and the sorted answers on one line.
//
// ask -every 5ms [-wait 5s] NAME: sends UDP queries at a fixed interval until SIGINT, and fails
// unless all get the same answer within -wait. It prints the number of queries and the longest
// response time.
func ask(args []string) error {
	f := flag.NewFlagSet("ask", flag.ExitOnError)
	server := f.String("server", "", "address of the server")
	kind := f.String("type", "A", "type of the record")
	tcp := f.Bool("tcp", false, "use TCP")
	port := f.Int("port", 0, "UDP source port")
	parallel := f.Int("parallel", 1, "number of simultaneous queries, which must all get the same answer")
	every := f.Duration("every", 0, "repeat the query at this interval")
	wait := f.Duration("wait", 5*time.Second, "timeout for each response")
	_ = f.Parse(args)
	if *server == "" {
		c, err := dns.ClientConfigFromFile("/etc/resolv.conf")
		if err != nil {
			return err
		}
		*server = c.Servers[0]
	}
	at, q := net.JoinHostPort(*server, "53"), new(dns.Msg).SetQuestion(dns.Fqdn(f.Arg(0)),
		dns.StringToType[*kind])
	if *every > 0 {
		return queryRepeatedly(at, q, *every, *wait)
	}
	c := dns.Client{Timeout: *wait}
	if *tcp {
		c.Net = "tcp"
	}
	if *port != 0 {
		c.Dialer = &net.Dialer{LocalAddr: &net.UDPAddr{Port: *port}, Timeout: *wait}
	}
	return queryInParallel(&c, at, q, *parallel)
}

// queryInParallel sends a query n times at once, and prints the answer if all are the same.
func queryInParallel(c *dns.Client, at string, q *dns.Msg, n int) error {
	answers, errs := make([]string, n), make([]error, n)
	var wg sync.WaitGroup
	for i := range n {
		wg.Go(func() {
			var r *dns.Msg
			if r, _, errs[i] = c.Exchange(q.Copy(), at); errs[i] == nil {
				answers[i] = formatReply(r)
			}
		})
	}
	wg.Wait()

	if err := errors.Join(errs...); err != nil {
		return err
	}
	if len(slices.Compact(answers)) > 1 {
		return errors.New("the answers differ")
	}
	fmt.Println(answers[0])
	return nil
}

// formatReply returns a response's code and its sorted answers.
func formatReply(r *dns.Msg) string {
	var all []string
	for _, rr := range r.Answer {
		all = append(all, strings.Join(strings.Fields(rr.String())[4:], " "))
	}
	slices.Sort(all)
	return strings.Join(append([]string{dns.RcodeToString[r.Rcode]}, all...), " ")
}

func queryRepeatedly(at string, q *dns.Msg, every, wait time.Duration) error {
	stop, cancel := signal.NotifyContext(context.Background(), unix.SIGINT, unix.SIGTERM)
	defer cancel()
	c, err := net.Dial("udp", at)
	if err != nil {
		return err
	}
	defer c.Close()
	// A restarted daemon answers its whole queue at once, and the default buffer holds only 256 replies.
	if err := c.(*net.UDPConn).SetReadBuffer(4 << 20); err != nil {
		return err
	}

	var mu sync.Mutex
	sent, answers := map[uint16]time.Time{}, map[string]int{}
	var longest time.Duration
	go func() {
		buf := make([]byte, 4096)
		for {
			n, err := c.Read(buf)
			if errors.Is(err, net.ErrClosed) {
				return
			}
			var r dns.Msg
			if err != nil || r.Unpack(buf[:n]) != nil {
				continue // a refused query counts as unanswered
			}
			mu.Lock()
			if at, ok := sent[r.Id]; ok {
				delete(sent, r.Id)
				answers[formatReply(&r)]++
				longest = max(longest, time.Since(at))
			}
			mu.Unlock()
		}
	}()
	queries, tick := 0, time.NewTicker(every)
	defer tick.Stop()
	for ; stop.Err() == nil; <-tick.C {
		q.Id = uint16(queries)
		raw, err := q.Pack()
		if err != nil {
			return err
		}
		queries++
		mu.Lock()
		sent[q.Id] = time.Now()
		mu.Unlock()
		_, _ = c.Write(raw)
	}
	pending := func() int { mu.Lock(); defer mu.Unlock(); return len(sent) }
	for end := time.Now().Add(wait); pending() > 0 && time.Now().Before(end); {
		time.Sleep(time.Millisecond)
	}
	mu.Lock()
	defer mu.Unlock()
	summary := fmt.Sprintf("%d queries, %d unanswered, longest %s: %v", queries, len(sent),
		longest.Round(time.Millisecond), answers)
	if len(sent) > 0 || len(answers) != 1 || longest > wait {
		return errors.New(summary)
	}
	fmt.Println(summary)
	return nil
}

// nameserver [-at 127.0.0.53] [-ip 192.0.2.53]: answers every A query with one address, and
// single-label names with NXDOMAIN, until it is killed. It prints each queried name.
func nameserver(args []string) error {
	f := flag.NewFlagSet("nameserver", flag.ExitOnError)
	at := f.String("at", "127.0.0.53", "address to listen on")
	ip := f.String("ip", "192.0.2.53", "address to answer with")
	delay := f.Duration("delay", 0, "time before each answer")
	_ = f.Parse(args)
	s := dns.Server{
		Addr: net.JoinHostPort(*at, "53"), Net: "udp",
		NotifyStartedFunc: func() { fmt.Println("listening") },
	}
	s.Handler = dns.HandlerFunc(func(w dns.ResponseWriter, q *dns.Msg) {
		fmt.Println(q.Question[0].Name)
		time.Sleep(*delay)
		m := new(dns.Msg).SetReply(q)
		switch {
		case dns.CountLabel(q.Question[0].Name) == 1:
			m.Rcode = dns.RcodeNameError
		case q.Question[0].Qtype == dns.TypeA:
			m.Answer = []dns.RR{
				&dns.A{
					Hdr: dns.RR_Header{
						Name: q.Question[0].Name, Rrtype: dns.TypeA, Class: dns.ClassINET, Ttl: 5,
					}, A: net.ParseIP(*ip),
				},
			}
		}
		_ = w.WriteMsg(m)
	})
	return s.ListenAndServe()
}

// load [-rate 20000] [-for 2s] SERVER NAME: sends A queries over UDP at a fixed rate and prints
// each response time in microseconds, or -1 for an unanswered query.
func load(args []string) error {
	f := flag.NewFlagSet("load", flag.ExitOnError)
	rate := f.Int("rate", 20000, "queries per second")
	length := f.Duration("for", 2*time.Second, "duration")
	_ = f.Parse(args)
	c, err := net.Dial("udp", net.JoinHostPort(f.Arg(0), "53"))
	if err != nil {
		return err
	}
	defer c.Close()
	raw, err := new(dns.Msg).SetQuestion(dns.Fqdn(f.Arg(1)), dns.TypeA).Pack()
	if err != nil {
		return err
	}
	const ids = 1 << 16
	var sent [ids]atomic.Int64 // send time since start, by query ID; 0 if none is pending
	took := make(chan []int64)
	start := time.Now()
	go func() {
		var all []int64
		buf := make([]byte, 512)
		for {
			n, err := c.Read(buf)
			if err != nil {
				took <- all
				return
			}
			if at := sent[binary.BigEndian.Uint16(buf)].Swap(0); at != 0 && n > len(raw) &&
				buf[3]&0xf == 0 {
				all = append(all, (time.Since(start) - time.Duration(at)).Microseconds())
			}
		}
	}()
	queries := 0
	for time.Since(start) < *length {
		for due := int(time.Since(start).Seconds() * float64(*rate)); queries < due; queries++ {
			binary.BigEndian.PutUint16(raw, uint16(queries))
			sent[queries%ids].Store(int64(time.Since(start)))
			if _, err := c.Write(raw); err != nil {
				return err
			}
		}
		time.Sleep(100 * time.Microsecond)
	}
	_ = c.SetReadDeadline(time.Now().Add(time.Second))
	all := <-took
	for range queries - len(all) {
		all = append(all, -1)
	}
	w := bufio.NewWriter(os.Stdout)
	for _, us := range all {
		fmt.Fprintln(w, us)
	}
	return w.Flush()
}
