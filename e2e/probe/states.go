//go:build linux

package probe

import (
	"bytes"
	"crypto/rand"
	"errors"
	"flag"
	"fmt"
	"io"
	"net"
	"net/netip"
	"os"
	"sync"
	"syscall"
	"time"

	"golang.org/x/sys/unix"
)

// statesTimeout bounds each step. It is only reached if packets are lost.
const statesTimeout = 15 * time.Second

// states -listen PORT: serves TCP and UDP until it is killed.
//
// states ADDRESS:PORT: takes connections to such a server through the states of TCP, and prints a
// line "scenario: outcome" for each. Nothing may listen on PORT+1.
func states(args []string) error {
	f := flag.NewFlagSet("states", flag.ExitOnError)
	listen := f.Int("listen", 0, "port to serve")
	_ = f.Parse(args)
	if *listen != 0 {
		return serveStates(*listen)
	}
	at, err := netip.ParseAddrPort(f.Arg(0))
	if err != nil {
		return err
	}
	var all sync.WaitGroup
	for name, scenario := range stateScenarios {
		all.Go(func() { fmt.Printf("%s: %s\n", name, outcome(scenario(at))) })
	}
	all.Wait()
	return nil
}

// outcome describes a result without addresses.
func outcome(result string, err error) string {
	if errno, ok := errors.AsType[syscall.Errno](err); ok {
		return errno.Error()
	}
	switch {
	case os.IsTimeout(err):
		return "timeout"
	case err != nil:
		return err.Error()
	}
	return result
}

// A request is one of these bytes, followed by a token from rand.Text.
const (
	opEcho      = 'e'
	opCount     = 'c' // read to the end, then send the number of bytes
	opHalfClose = 'h' // close the sending side, then read to the end
	opWait      = 'w' // acknowledge, then read to the end
	opReport    = '?' // send the outcome of the h or w with the same token
	opReset     = 'r'
	opSource    = 's' // send the client's address, and close first
	tokenLength = 26
)

func serveStates(port int) error {
	l, err := net.ListenTCP("tcp", &net.TCPAddr{Port: port})
	if err != nil {
		return err
	}
	own, err := net.InterfaceAddrs()
	if err != nil {
		return err
	}
	for _, a := range own { // a wildcard socket might reply from another address
		if ip := a.(*net.IPNet).IP; ip.IsGlobalUnicast() {
			u, err := net.ListenUDP("udp", &net.UDPAddr{IP: ip, Port: port})
			if err != nil {
				return err
			}
			go echoDatagrams(u)
		}
	}
	fmt.Println("listening")
	var reports sync.Map
	for {
		c, err := l.AcceptTCP()
		if err != nil {
			return err
		}
		go serveState(c, &reports)
	}
}

func echoDatagrams(u *net.UDPConn) {
	for b := make([]byte, 1<<16); ; {
		if n, from, err := u.ReadFromUDP(b); err == nil {
			_, _ = u.WriteToUDP(b[:n], from)
		}
	}
}

// serveState ignores errors: the client reports them.
func serveState(c *net.TCPConn, reports *sync.Map) {
	defer c.Close()
	request := make([]byte, 1+tokenLength)
	if _, err := io.ReadFull(c, request); err != nil {
		return
	}
	entry, _ := reports.LoadOrStore(string(request[1:]), make(chan string, 1))
	report := entry.(chan string)
	switch request[0] {
	case opEcho:
		_, _ = io.Copy(c, c)
	case opCount:
		fmt.Fprint(c, discard(c))
	case opHalfClose:
		_ = c.CloseWrite()
		report <- discard(c)
	case opWait:
		fmt.Fprint(c, ".")
		report <- discard(c)
	case opReport:
		fmt.Fprint(c, <-report)
	case opReset:
		_ = c.SetLinger(0)
	case opSource:
		fmt.Fprint(c, c.RemoteAddr().(*net.TCPAddr).IP)
	}
}

func discard(c net.Conn) string {
	n, err := io.Copy(io.Discard, c)
	return outcome(fmt.Sprint(n, " bytes"), err)
}

func readText(c *net.TCPConn) (string, error) {
	b, err := io.ReadAll(c)
	return string(b), err
}

// request connects, sends a request and runs fn.
func request(
	d net.Dialer, at netip.AddrPort, op byte, token string, fn func(*net.TCPConn) (string, error),
) (string, error) {
	d.Timeout = statesTimeout
	c, err := d.Dial("tcp", at.String())
	if err != nil {
		return "", err
	}
	defer c.Close()
	_ = c.SetDeadline(time.Now().Add(statesTimeout))
	if _, err := fmt.Fprintf(c, "%c%s", op, token); err != nil {
		return "", err
	}
	return fn(c.(*net.TCPConn))
}

type stateScenario func(netip.AddrPort) (string, error)

func seenByClient(op byte, fn func(*net.TCPConn) (string, error)) stateScenario {
	return func(at netip.AddrPort) (string, error) { return request(net.Dialer{}, at, op, rand.Text(), fn) }
}

func seenByServer(op byte, fn func(*net.TCPConn) (string, error)) stateScenario {
	return func(at netip.AddrPort) (string, error) {
		token := rand.Text()
		if _, err := request(net.Dialer{}, at, op, token, fn); err != nil {
			return "", err
		}
		return request(net.Dialer{}, at, opReport, token, readText)
	}
}

func checkEcho(c net.Conn, size int) (string, error) {
	sent, got := make([]byte, size), make([]byte, size)
	_, _ = rand.Read(sent)
	go func() { _, _ = c.Write(sent) }() // a failure shows in the read
	if _, err := io.ReadFull(c, got); err != nil {
		return "", err
	}
	return fmt.Sprint("intact ", bytes.Equal(sent, got)), nil
}

func datagram(size int, portOffset uint16) stateScenario {
	return func(at netip.AddrPort) (string, error) {
		c, err := net.Dial("udp", netip.AddrPortFrom(at.Addr(), at.Port()+portOffset).String())
		if err != nil {
			return "", err
		}
		defer c.Close()
		// The first large datagram may only teach either side the path MTU.
		for end := time.Now().Add(statesTimeout); ; {
			_ = c.SetDeadline(time.Now().Add(time.Second))
			result, err := checkEcho(c, size)
			if !os.IsTimeout(err) && !errors.Is(err, unix.EMSGSIZE) || time.Now().After(end) {
				return result, err
			}
		}
	}
}

// reuseTimeWait connects repeatedly from one port while the server's side is in TIME_WAIT.
func reuseTimeWait(at netip.AddrPort) (string, error) {
	local := &net.TCPAddr{}
	d := net.Dialer{LocalAddr: local, Control: func(_, _ string, c syscall.RawConn) error {
		return c.Control(func(fd uintptr) { _ = unix.SetsockoptInt(int(fd), unix.SOL_SOCKET, unix.SO_REUSEADDR, 1) })
	}}
	for done, end := 0, time.Now().Add(statesTimeout); done < 5; {
		_, err := request(d, at, opSource, rand.Text(), func(c *net.TCPConn) (string, error) {
			local.Port = c.LocalAddr().(*net.TCPAddr).Port
			return readText(c)
		})
		switch {
		case err == nil:
			done++
		case (errors.Is(err, unix.EADDRNOTAVAIL) || errors.Is(err, unix.EADDRINUSE)) && time.Now().Before(end):
			time.Sleep(time.Millisecond) // the previous socket is still in LAST_ACK
		default:
			return "", err
		}
	}
	return "reused", nil
}

var stateScenarios = map[string]stateScenario{
	"transfer": seenByClient(opEcho, func(c *net.TCPConn) (string, error) { return checkEcho(c, 1<<20) }),
	"source":   seenByClient(opSource, readText),
	"idle": seenByClient(opEcho, func(c *net.TCPConn) (string, error) {
		_ = c.SetKeepAliveConfig(net.KeepAliveConfig{Enable: true, Idle: time.Second, Interval: time.Second})
		time.Sleep(1500 * time.Millisecond) // long enough for a keepalive probe
		return checkEcho(c, 1)
	}),
	"client half-close": seenByClient(opCount, func(c *net.TCPConn) (string, error) {
		if _, err := c.Write(make([]byte, 100_000)); err != nil {
			return "", err
		}
		if err := c.CloseWrite(); err != nil {
			return "", err
		}
		return readText(c)
	}),
	"server half-close": seenByServer(opHalfClose, func(c *net.TCPConn) (string, error) {
		if _, err := readText(c); err != nil {
			return "", err
		}
		_, err := c.Write(make([]byte, 100_000))
		return "", err
	}),
	"server reset": seenByClient(opReset, readText),
	"client reset": seenByServer(opWait, func(c *net.TCPConn) (string, error) {
		if _, err := c.Read(make([]byte, 1)); err != nil {
			return "", err
		}
		return "", c.SetLinger(0)
	}),
	"write after close": seenByClient(opSource, func(c *net.TCPConn) (string, error) {
		_, err := readText(c)
		for err == nil {
			_, err = c.Write(make([]byte, 1000))
		}
		if errors.Is(err, unix.EPIPE) || errors.Is(err, unix.ECONNRESET) {
			return "reset", nil
		}
		return "", err
	}),
	"TIME_WAIT reuse": reuseTimeWait,
	"refused": func(at netip.AddrPort) (string, error) {
		return request(net.Dialer{}, netip.AddrPortFrom(at.Addr(), at.Port()+1), opSource, rand.Text(), readText)
	},
	"UDP":           datagram(100, 0),
	"UDP fragments": datagram(8000, 0),
	"UDP refused":   datagram(100, 1),
}
