//go:build !linux

package tcpconn

import (
	"net"
	"syscall"
	"time"
)

func minRTT(*net.TCPConn) time.Duration { return 0 }

func limitSegments(string, string, syscall.RawConn) error { return nil }
