//go:build linux

package probe

import (
	"bufio"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"strconv"
	"time"
)

// crowd ADDRESS:PORT COUNT SOCKET: holds HTTP connections open. For each client of the Unix socket, it
// sends a request on all of them, and replies with the number that each X-Backend has answered, as JSON.
// It never reconnects.
func crowd(args []string) error {
	if len(args) != 3 {
		return errors.New("usage: crowd ADDRESS:PORT COUNT SOCKET")
	}
	count, err := strconv.Atoi(args[1])
	if err != nil {
		return err
	}
	control, err := net.Listen("unix", args[2])
	if err != nil {
		return err
	}

	dialer := net.Dialer{Timeout: time.Minute, KeepAlive: -1}
	conns := make([]net.Conn, count)
	for i := range conns {
		if conns[i], err = dialer.Dial("tcp", args[0]); err != nil {
			return fmt.Errorf("failed to open connection %d: %w", i+1, err)
		}
	}

	for {
		client, err := control.Accept()
		if err != nil {
			return err
		}
		if err := errors.Join(json.NewEncoder(client).Encode(countBackends(conns)), client.Close()); err != nil {
			return err
		}
	}
}

func countBackends(conns []net.Conn) map[string]int {
	deadline := time.Now().Add(2 * time.Minute)
	for _, conn := range conns {
		_ = conn.SetDeadline(deadline)
		_, _ = io.WriteString(conn, "HEAD / HTTP/1.1\r\nHost: crowd\r\n\r\n") // on error, the read fails too
	}

	answered := map[string]int{}
	reader := bufio.NewReader(nil)
	for _, conn := range conns {
		reader.Reset(conn)
		if response, err := http.ReadResponse(reader, &http.Request{Method: http.MethodHead}); err == nil {
			answered[response.Header.Get("X-Backend")]++
		}
	}
	return answered
}
