//go:build linux

package main

import (
	"bufio"
	"errors"
	"fmt"
	"os"

	"golang.org/x/sys/unix"

	"github.com/heddle-net/heddle/e2e/lab"
)

const (
	socketsArg = "hold-sockets" // argv[1] of a process that holds sockets
	// socketsPerProcess stays below common limits on open files.
	socketsPerProcess = 2500
)

// openSockets opens n established TCP sockets on a host. They stay open as long as the host exists.
func openSockets(h *lab.Host, n int) error {
	for range n / socketsPerProcess {
		r, w, err := os.Pipe()
		if err != nil {
			return err
		}
		_, err = h.Start(lab.Command{Args: []string{"/proc/1/exe", socketsArg}, Stdout: w})
		w.Close()
		out, _ := bufio.NewReader(r).ReadString('\n')
		r.Close()
		if err != nil {
			return err
		}
		if out != "open\n" {
			return fmt.Errorf("%s: failed to open sockets: %s", h.Name(), out)
		}
	}
	return nil
}

// socketsMain opens sockets and never returns if openSockets started this process.
func socketsMain() {
	if len(os.Args) < 2 || os.Args[1] != socketsArg {
		return
	}
	if err := connectPairs(socketsPerProcess / 2); err != nil {
		fmt.Print(err)
		os.Exit(1)
	}
	fmt.Println("open")
	for {
		_ = unix.Pause()
	}
}

// connectPairs opens n loopback connections and leaves both ends of each open.
func connectPairs(n int) error {
	listener, err := unix.Socket(unix.AF_INET, unix.SOCK_STREAM, 0)
	if err != nil {
		return err
	}
	err = errors.Join(unix.Bind(listener, &unix.SockaddrInet4{Addr: [4]byte{127, 0, 0, 1}}), unix.Listen(listener, 16))
	if err != nil {
		return err
	}
	at, err := unix.Getsockname(listener)
	for i := 0; i < n && err == nil; i++ {
		var fd int
		if fd, err = unix.Socket(unix.AF_INET, unix.SOCK_STREAM, 0); err == nil {
			err = unix.Connect(fd, at)
		}
		if err == nil {
			_, _, err = unix.Accept(listener)
		}
	}
	return err
}
