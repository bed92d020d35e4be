package relay

import (
	"bytes"
	"testing"
	"time"
)

// Every frame that the parser accepts encodes to exactly the bytes that it consumed.
func FuzzFrame(f *testing.F) {
	datagram := frame{kindDatagram, WireGuard0, rawID{1, 2}, []byte("payload")}.appendTo(nil)
	f.Add(datagram)
	f.Add(datagram[:headerSize+3])
	f.Add(frame{kind: kindHeartbeat}.appendTo(datagram))
	f.Add(frame{kind: kindNoRoute, node: rawID{9}}.appendTo(nil))
	f.Add(frame{kind: kindOpen + 1}.appendTo(nil))
	f.Add(openFrame(Control, rawID{3}, time.Millisecond))
	f.Fuzz(func(t *testing.T, b []byte) {
		input := bytes.NewReader(b)
		r, encoded := frameReader{r: input}, []byte{}
		for {
			parsed, err := r.next()
			if err != nil {
				break
			}
			if encoded = parsed.appendTo(encoded); !bytes.Equal(encoded, b[:len(b)-input.Len()]) {
				t.Fatalf("%x was parsed as %x", b, encoded)
			}
		}
		if open, rtt, err := readOpen(bytes.NewReader(b)); err == nil && !bytes.HasPrefix(b, openFrame(open.service, open.node, rtt)) {
			t.Fatalf("%x was parsed as the start of a stream: %+v", b, open)
		}
	})
}
