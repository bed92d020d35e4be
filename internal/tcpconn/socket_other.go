//go:build !linux

package tcpconn

import (
	"net"
	"time"
)

func minRTT(*net.TCPConn) time.Duration { return 0 }
