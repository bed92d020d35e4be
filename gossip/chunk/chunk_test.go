package chunk

import (
	"bytes"
	"fmt"
	"testing"
	"testing/synctest"
	"time"

	"pgregory.net/rapid"

	"github.com/heddle-net/heddle/overlay"
)

func node(i int) overlay.NodeID { return overlay.NodeID(fmt.Sprintf("%032x", i+1)) }

// checkAccounts verifies the limits, and that the charged sizes cover the data that is held.
func checkAccounts(t *testing.T, a *Assembler) {
	t.Helper()
	a.mu.Lock()
	defer a.mu.Unlock()
	total, messages := 0, 0
	for _, account := range a.accounts {
		size := 0
		for _, m := range account.messages {
			size += messageBytes + len(bytes.Join(m.data, nil))
		}
		if size != account.size || size == 0 || size > maxSenderBytes {
			t.Fatalf("account %q holds %d bytes and is charged %d", account.name, size, account.size)
		}
		total += size
		messages += len(account.messages)
	}
	if total != a.size || total > maxTotalBytes || messages != len(a.messages) {
		t.Fatalf("%d bytes in %d messages, but counted %d in %d", total, messages, a.size, len(a.messages))
	}
}

// A message is returned exactly once, whatever the order and duplication of its chunks.
func TestReassembly(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		packetSize := rapid.IntRange(HeaderSize+1, HeaderSize+20).Draw(t, "packet size")
		message := rapid.SliceOfN(rapid.Byte(), 1, MaxCount*(packetSize-HeaderSize)).Draw(t, "message")
		var packets [][]byte
		parts := Split(message, packetSize)
		for i, data := range parts {
			packet := Chunk{From: node(0), ID: 7, Index: i, Count: len(parts), Data: data}.Encode()
			if len(packet) > packetSize {
				t.Fatalf("a packet has %d bytes", len(packet))
			}
			packets = append(packets, packet, packet)
		}

		var a Assembler
		var got []byte
		lacks := All(len(parts))
		for _, packet := range rapid.Permutation(packets).Draw(t, "order") {
			c, err := Decode(packet)
			if err != nil {
				t.Fatal(err)
			}
			lacks &^= 1 << c.Index
			result := a.Add(c, true)
			if result.Lacks != lacks || result.Handled {
				t.Fatalf("got %+v, want %b lacking", result, lacks)
			}
			got = append(got, result.Message...)
		}
		if !bytes.Equal(got, message) {
			t.Fatalf("got %q", got)
		}
	})
}

func TestSplitLimit(t *testing.T) {
	if n := len(Split(make([]byte, MaxCount), HeaderSize+1)); n != MaxCount || All(n) != ^Set(0) {
		t.Errorf("the largest message has %d chunks", n)
	}
	if parts := Split(make([]byte, MaxCount+1), HeaderSize+1); parts != nil {
		t.Errorf("a larger message has %d chunks, want none", len(parts))
	}
}

// Senders that never complete their messages take bounded memory for a bounded time, and do not
// displace the message of another sender.
func TestLimits(t *testing.T) {
	for _, c := range []struct {
		senders  int
		members  bool
		maxBytes int
	}{{1, true, maxSenderBytes}, {100, false, maxSenderBytes}, {100, true, maxTotalBytes}} {
		synctest.Test(t, func(t *testing.T) {
			var a Assembler
			modest := Chunk{From: node(1000), Count: 2, Data: []byte("a")}
			a.Add(modest, true)

			data := make([]byte, maxData)
			for id := range 10_000 {
				a.Add(Chunk{From: node(id % c.senders), ID: uint64(id), Count: 2, Data: data}, c.members)
			}
			checkAccounts(t, &a)
			if a.size > c.maxBytes+messageBytes+1 {
				t.Errorf("%+v: %d bytes are held", c, a.size)
			}

			modest.Index = 1
			if got := a.Add(modest, true).Message; string(got) != "aa" {
				t.Errorf("%+v: the other sender's message is %q", c, got)
			}
			a.MarkHandled(modest)
			if got := a.Add(modest, true); !got.Handled || got.Message != nil {
				t.Errorf("%+v: a duplicate returned %+v", c, got)
			}

			time.Sleep(lifetime)
			synctest.Wait()
			checkAccounts(t, &a)
			if a.size != 0 {
				t.Errorf("%+v: %d bytes are left", c, a.size)
			}
		})
	}
}

// FuzzAssembler passes packets, which are separated by newlines, to one assembler.
func FuzzAssembler(f *testing.F) {
	packet := func(index, count int) []byte {
		return Chunk{From: node(0), ID: 1, Index: index, Count: count, Poll: true, Data: []byte("x")}.Encode()
	}
	f.Add(bytes.Join([][]byte{packet(1, 2), packet(2, 3), packet(0, 2), packet(0, 2)}, []byte("\n")))
	f.Add(bytes.Join([][]byte{packet(63, 64), packet(64, 65), packet(0, 0), {marker}, nil}, []byte("\n")))

	f.Fuzz(func(t *testing.T, input []byte) {
		var a Assembler
		for packet := range bytes.SplitSeq(input, []byte("\n")) {
			c, err := Decode(packet)
			if err != nil {
				continue
			}
			if !bytes.Equal(c.Encode()[2:], packet[2:]) { // after the flags
				t.Fatalf("%x was decoded as %+v", packet, c)
			}
			if result := a.Add(c, c.Poll); result.Message != nil && result.Lacks != 0 {
				t.Fatalf("an incomplete message was returned: %+v", result)
			}
			a.MarkHandled(c)
			checkAccounts(t, &a)
		}

		a.mu.Lock()
		defer a.mu.Unlock()
		for _, m := range a.messages {
			a.drop(m)
		}
	})
}
