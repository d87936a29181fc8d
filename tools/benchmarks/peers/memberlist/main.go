// Members of hashicorp/memberlist with its defaults for a LAN, for bench_peers. ../__init__.py has the protocol.
//
// The library only piggybacks messages on its gossip, so each member queues a message again when it first has it.
// Gossip may miss a member. A load is therefore done when no member has anything queued, so all must be in one process.
package main

import (
	"bufio"
	"bytes"
	"encoding/binary"
	"fmt"
	"io"
	"log"
	"net/netip"
	"os"
	"slices"
	"strconv"
	"sync"
	"time"

	"github.com/hashicorp/memberlist"
)

const payloadBytes = 100

type gossip []byte

func (gossip) Invalidates(memberlist.Broadcast) bool { return false }
func (gossip) Finished()                             {}
func (gossip) UniqueBroadcast()                      {}
func (g gossip) Message() []byte                     { return g }

type delivery struct{ number, latency int64 }

type member struct {
	memberlist.TransmitLimitedQueue
	list       *memberlist.Memberlist
	lock       sync.Mutex
	known      map[int64]bool
	deliveries []delivery
}

func (*member) NodeMeta(int) []byte           { return nil }
func (*member) LocalState(bool) []byte        { return nil }
func (*member) MergeRemoteState([]byte, bool) {}
func (m *member) NotifyMsg(payload []byte)    { m.spread(payload, true) }

func (m *member) spread(payload []byte, isRemote bool) {
	sent := int64(binary.BigEndian.Uint64(payload))
	number := int64(binary.BigEndian.Uint64(payload[8:]))
	m.lock.Lock()
	defer m.lock.Unlock()
	if m.known[number] {
		return
	}
	m.known[number] = true
	m.QueueBroadcast(gossip(bytes.Clone(payload)))
	if isRemote {
		m.deliveries = append(m.deliveries, delivery{number, time.Now().UnixNano() - sent})
	}
}

func must[T any](value T, err error) T {
	if err != nil {
		log.Fatal(err)
	}
	return value
}

func start(place int, addresses []string) *member {
	address := must(netip.ParseAddrPort(addresses[place]))
	m := &member{known: map[int64]bool{}}
	config := memberlist.DefaultLANConfig()
	config.Name = fmt.Sprintf("m%02d", place)
	config.BindAddr = address.Addr().String()
	config.BindPort = int(address.Port())
	config.AdvertiseAddr = config.BindAddr
	config.AdvertisePort = config.BindPort
	config.EnableCompression = false
	config.LogOutput = io.Discard
	config.Delegate = m
	m.NumNodes = func() int { return len(addresses) }
	m.RetransmitMult = config.RetransmitMult
	m.list = must(memberlist.Create(config))
	if place > 0 {
		must(m.list.Join(addresses[:place]))
	}
	return m
}

func waitWhileAny(members []*member, isBusy func(*member) bool) {
	for {
		time.Sleep(250 * time.Millisecond)
		if !slices.ContainsFunc(members, isBusy) {
			return
		}
	}
}

func main() {
	senders := int64(must(strconv.Atoi(os.Args[3])))
	addresses := os.Args[4:]
	var members []*member
	for place := range addresses {
		members = append(members, start(place, addresses))
	}
	input := bufio.NewScanner(os.Stdin)
	fmt.Println("started")
	input.Scan()
	waitWhileAny(members, func(m *member) bool { return m.list.NumMembers() < len(members) })
	fmt.Println("ready")
	for input.Scan() {
		var first, burst, rounds, pause, begin int64
		must(fmt.Sscan(input.Text(), &first, &burst, &rounds, &pause, &begin))
		for sent := range burst * rounds {
			time.Sleep(time.Until(time.Unix(0, begin+sent/burst*pause)))
			payload := make([]byte, payloadBytes)
			binary.BigEndian.PutUint64(payload, uint64(time.Now().UnixNano()))
			binary.BigEndian.PutUint64(payload[8:], uint64(first+sent))
			members[(first+sent)%senders].spread(payload, false)
		}
		waitWhileAny(members, func(m *member) bool { return m.NumQueued() > 0 })
		fmt.Println("done")
		input.Scan()
		var report bytes.Buffer
		for place, m := range members {
			m.lock.Lock()
			for _, each := range m.deliveries {
				fmt.Fprint(&report, place, each.number, each.latency, " ")
			}
			m.deliveries = nil
			m.lock.Unlock()
		}
		fmt.Println(report.String())
	}
}
