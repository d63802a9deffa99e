"""The atomic Lua scripts behind the Redis queue. Times are in milliseconds on the server's clock.

A queue named ``pages`` uses these keys:

- ``pages``: the inbox that other programs push to (a list, set or sorted set), which the scripts only pop from;
- ``{pages}:fresh`` and ``{pages}:retry``: the two buckets, sorted by rank (9 − priority) and then by arrival;
- ``{pages}:tasks``: the original message, by ID;
- ``{pages}:about``: the rank, delivery count, token and dedupe key, by ID;
- ``{pages}:flight``: in-flight IDs, sorted by expiry time;
- ``{pages}:dead``: up to 10,000 dead letters with their reasons, newest first;
- ``{pages}:held`` and ``{pages}:kept``: the task that owns each dedupe key, and the key's expiry once it is done;
- ``{pages}:totals``: counters.

The braces put all keys in one Redis Cluster slot. Every script starts by requeueing expired deliveries, so no separate
reaper process is needed.

A failing script would block all consumers. Metadata is therefore validated before use, and a task with corrupt metadata
becomes a dead letter.
"""

from __future__ import annotations

from typing import Final

#: The key suffixes that follow the inbox in each script's KEYS.
KEYS: Final = ("fresh", "retry", "tasks", "about", "flight", "dead", "held", "kept", "totals")

#: ARGV[1]: the maximum number of deliveries. ARGV[2]: the visibility timeout in ms. Script-specific arguments follow.
_PRELUDE: Final = """
local inbox, fresh, retry, tasks, about, flight, dead, held, kept, totals = unpack(KEYS)
local max_deliveries, visible_ms = tonumber(ARGV[1]), tonumber(ARGV[2])
local clock = redis.call('TIME')
local now = clock[1] * 1000 + math.floor(clock[2] / 1000)
local RANK = 17592186044416  -- 2^44 arrivals fit between two ranks; a score has 53 bits
local MAX_BYTES = 70000  -- more than the longest valid message
local MAX_DEAD = 10000  -- about 600 MB at 64 KiB each; the oldest are dropped
local REAP_BATCH = 100  -- expired entries processed per script, about 1 ms of work

local DAMAGED = "damaged: the task's metadata is corrupt"

local function count(name, by)
  local total = redis.pcall('HINCRBY', totals, name, by)
  if type(total) == 'number' then return total end
  redis.call('HSET', totals, name, now)  -- corrupt: restart above any possible previous value
  return now
end
local function save_state(id, state) redis.call('HSET', about, id, cjson.encode(state)) end
local function enqueue(bucket, id, state)
  redis.call('ZADD', bucket, state.rank * RANK + count('arrivals', 1), id)
end
local function delete_task(id)
  redis.call('HDEL', tasks, id)
  redis.call('HDEL', about, id)
end
local function bury(id, state, reason)
  local message = string.sub(redis.call('HGET', tasks, id) or '', 1, MAX_BYTES)
  local letter = {id = id, message = message, reason = reason, deliveries = state.n, at = now / 1000, rank = state.rank}
  redis.call('LPUSH', dead, cjson.encode(letter))
  redis.call('LTRIM', dead, 0, MAX_DEAD - 1)
  if state.key then redis.call('HDEL', held, state.key) end
  delete_task(id)
  count('dead', 1)
end
local function decode(text)
  local is_json, value = pcall(cjson.decode, text)
  return is_json and type(value) == 'table' and value
end
local function within(number, low, high) return type(number) == 'number' and number >= low and number <= high end
local function load_state(id)
  local text = redis.call('HGET', about, id)
  if not text then return nil end
  local state = decode(text)
  if state and within(state.rank, 0, 9) and within(state.n, 0, 2^31)
    and (not state.token or type(state.token) == 'string')
    and (not state.key or type(state.key) == 'string' and within(state.ttl, 0, 2^53)) then
    return state
  end
  for _, key in ipairs({fresh, retry, flight}) do redis.call('ZREM', key, id) end
  bury(id, {rank = 4, n = 0}, DAMAGED)
  count('damaged', 1)
  return nil
end
local function requeue(id, state, reason)
  redis.call('ZREM', flight, id)
  state.token = nil
  if reason == '' then
    state.n = state.n - 1
  elseif state.n >= max_deliveries then
    return bury(id, state, reason)
  end
  save_state(id, state)
  enqueue(retry, id, state)
end
local function check_token(id, token)
  local state = load_state(id)
  return state and state.token == token and state
end

for _, id in ipairs(redis.call('ZRANGEBYSCORE', flight, '-inf', now, 'LIMIT', 0, REAP_BATCH)) do
  local state = load_state(id)
  if state then
    count('expired', 1)
    requeue(id, state, 'worker_lost')
  else
    redis.call('ZREM', flight, id)
  end
end
"""

#: A loop over (ID, token) pairs from ARGV[first]. Returns 1 for each valid delivery, and 0 for each lost one.
_EACH_DELIVERY: Final = """
local replies = {}
for i = %(first)d, #ARGV, 2 do
  local id, token = ARGV[i], ARGV[i + 1]
  local state = check_token(id, token)
  if state then
    %(do)s
  end
  replies[#replies + 1] = state and 1 or 0
end
return replies
"""

#: Arguments per task: ID, message, rank, dedupe key or '', and the key's TTL after completion in ms. Returns the IDs.
PUSH: Final = (
    _PRELUDE
    + """
local ids = {}
for i = 3, #ARGV, 5 do
  local id, message, rank, key, ttl_ms = ARGV[i], ARGV[i + 1], tonumber(ARGV[i + 2]), ARGV[i + 3], tonumber(ARGV[i + 4])
  local other = false
  if key ~= '' then
    other = redis.call('HGET', held, key)
    local until_ms = redis.call('ZSCORE', kept, key)
    if until_ms and tonumber(until_ms) <= now then other = false end
    if other and not until_ms and redis.call('HEXISTS', about, other) == 0 then other = false end
  end
  if other then
    ids[#ids + 1] = other
  else
    if redis.call('HSETNX', tasks, id, message) == 1 then
      local state = {rank = rank, n = 0}
      if key ~= '' then
        state.key, state.ttl = key, ttl_ms
        redis.call('HSET', held, key, id)
        redis.call('ZREM', kept, key)
      end
      save_state(id, state)
      enqueue(fresh, id, state)
    end
    ids[#ids + 1] = id
  end
end
for _, key in ipairs(redis.call('ZRANGEBYSCORE', kept, '-inf', now, 'LIMIT', 0, REAP_BATCH)) do
  redis.call('ZREM', kept, key)
  redis.call('HDEL', held, key)
end
return ids
"""
)

#: Arguments: the count, a prefix for new IDs and tokens, and the end of the inbox to pop from. Inbox messages are first
#: given an ID and enqueued. Returns the number of corrupt tasks found since the last pop, and the ID, message, delivery
#: count and token of each popped task.
POP: Final = (
    _PRELUDE
    + """
local wanted, prefix, front = tonumber(ARGV[3]), ARGV[4], ARGV[5]
local READ_AHEAD = 64  -- read ahead in the inbox, so that high priorities come first
local key_type = redis.call('TYPE', inbox).ok
if key_type ~= 'none' and key_type ~= 'list' and key_type ~= 'set' and key_type ~= 'zset' then
  return redis.error_reply('WRONGTYPE the key ' .. inbox .. ' holds a ' .. key_type)
end
for i = 1, key_type == 'none' and 0 or math.max(wanted, READ_AHEAD) do
  local message
  if key_type == 'list' then
    message = redis.call(front == 'left' and 'LPOP' or 'RPOP', inbox)
  elseif key_type == 'set' then
    message = redis.call('SPOP', inbox)
  else
    message = redis.call('ZPOPMAX', inbox)[1]
  end
  if not message then break end
  local rank = 4
  if #message < MAX_BYTES and string.find(message, '^%s*{') then
    local fields = decode(message)
    if fields and within(fields.priority, 0, 9) then rank = 9 - math.floor(fields.priority) end
  end
  local id = prefix .. '-' .. count('named', 1)
  local state = {rank = rank, n = 0}
  redis.call('HSET', tasks, id, message)
  save_state(id, state)
  enqueue(fresh, id, state)
end
local taken = {}
while #taken < wanted do
  local first = redis.call('ZPOPMIN', fresh)
  if #first == 0 then first = redis.call('ZPOPMIN', retry) end
  if #first == 0 then break end
  local id = first[1]
  local state = load_state(id)
  if state then
    state.n = state.n + 1
    state.token = prefix .. '/' .. #taken
    save_state(id, state)
    redis.call('ZADD', flight, now + visible_ms, id)
    local message = redis.call('HGET', tasks, id) or ''  -- another program may have deleted it
    taken[#taken + 1] = {id, string.sub(message, 1, MAX_BYTES), state.n, state.token}
  end
end
local damaged = count('damaged', 0) - count('told', 0)
if damaged ~= 0 then count('told', damaged) end
return {damaged, taken}
"""
)

ACK: Final = _PRELUDE + _EACH_DELIVERY % {
    "first": 3,
    "do": """redis.call('ZREM', flight, id)
    if state.key then redis.call('ZADD', kept, now + state.ttl, state.key) end
    delete_task(id)
    count('done', 1)""",
}
#: ARGV[3]: the reason, or ''.
NACK: Final = _PRELUDE + _EACH_DELIVERY % {"first": 4, "do": "requeue(id, state, ARGV[3])"}
#: ARGV[3]: the reason.
BURY: Final = _PRELUDE + _EACH_DELIVERY % {
    "first": 4,
    "do": """redis.call('ZREM', flight, id)
    bury(id, state, ARGV[3])""",
}
EXTEND: Final = _PRELUDE + _EACH_DELIVERY % {"first": 3, "do": "redis.call('ZADD', flight, now + visible_ms, id)"}

#: ARGV[3]: the count. Requeues the oldest dead letters as new tasks, except those that have been pushed again. Returns
#: the number requeued.
REVIVE: Final = (
    _PRELUDE
    + """
local revived = 0
for _ = 1, math.min(tonumber(ARGV[3]), redis.call('LLEN', dead)) do
  local letter = redis.call('RPOP', dead)
  local text = letter
  letter = decode(text)
  if not (letter and type(letter.id) == 'string' and type(letter.message) == 'string'
    and within(letter.rank, 0, 9)) then
    local id, message = 'damaged-' .. count('named', 1), string.sub(text, 1, MAX_BYTES)
    letter = {id = id, message = message, reason = DAMAGED, deliveries = 0, at = now / 1000, rank = 4}
    redis.call('LPUSH', dead, cjson.encode(letter))
  elseif redis.call('HSETNX', tasks, letter.id, letter.message) == 1 then
    local state = {rank = letter.rank, n = 0}
    save_state(letter.id, state)
    enqueue(fresh, letter.id, state)
    revived = revived + 1
  end
end
return revived
"""
)

#: Returns the counts of inbox, fresh, retrying, in-flight, dead and done tasks.
STATS: Final = (
    _PRELUDE
    + """
local key_type = redis.call('TYPE', inbox).ok
local arrived = 0
if key_type == 'list' then arrived = redis.call('LLEN', inbox)
elseif key_type == 'set' then arrived = redis.call('SCARD', inbox)
elseif key_type == 'zset' then arrived = redis.call('ZCARD', inbox) end
return {
  arrived, redis.call('ZCARD', fresh), redis.call('ZCARD', retry), redis.call('ZCARD', flight),
  redis.call('LLEN', dead), count('done', 0)
}
"""
)
