package hostinfo

import (
	"fmt"
	"io"
	"strings"
	"testing"
)

// The samples follow the formats in the kernel's net/ipv4/tcp_ipv4.c and net/sctp/proc.c.
func TestParseProcNetSockets(t *testing.T) {
	const tcp = `  sl  local_address rem_address   st tx_queue rx_queue tr tm->when retrnsmt   uid  timeout inode
   0: 0100007F:1538 00000000:0000 0A 00000000:00000000 00:00000000 00000000   113        0 21233 1 0000000000000000 100 0 0 10 0
   1: 00000000:0016 00000000:0000 0A 00000000:00000000 00:00000000 00000000     0        0 20044 1 0000000000000000 100 0 0 10 0
   2: 0264630A:0016 0164630A:C350 01 00000000:00000000 02:0009FB3B 00000000     0        0 90210 4 0000000000000000 20 4 27 10 -1
   3: 0264630A:0050 0164630A:C351 03 00000000:00000000 01:00000064 00000000     0        0 0 0 0000000000000000
`
	const sctp = ` ENDPT     SOCK   STY SST HBKT LPORT   UID INODE LADDRS
0000000000000000 0000000000000000 2   10  24   3868     0 21877 10.99.0.1 0000:0000:0000:0000:0000:0000:0000:0001
0000000000000000 0000000000000000 1   7   12   5000     0 21878 0.0.0.0
`
	for _, tt := range []struct {
		proto, text string
		read        func(string, io.Reader, func(socket) bool)
		want        string
	}{
		{"tcp", tcp, inetSockets, "127.0.0.1 5432 true 21233, 0.0.0.0 22 true 20044, 10.99.100.2 22 false 90210, 10.99.100.2 80 false 0"},
		{"sctp", sctp, sctpSockets, "10.99.0.1 3868 true 21877, ::1 3868 true 21877, :: 5000 false 21878"},
	} {
		var got []string
		tt.read(tt.proto, strings.NewReader(tt.text), func(s socket) bool {
			got = append(got, fmt.Sprint(s.local.Addr(), " ", s.local.Port(), " ", s.listening, " ", s.inode))
			return true
		})
		if ok := strings.Join(got, ", "); ok != tt.want {
			t.Errorf("%s: %s, want %s", tt.proto, ok, tt.want)
		}
	}
}
