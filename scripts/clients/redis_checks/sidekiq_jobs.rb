# Sidekiq's producer and worker for job_queues.py, which describes the environment and the output.
# Usage: ruby sidekiq_jobs.rb | sidekiq --require ./sidekiq_jobs.rb
require "redis"
require "redis/connection/hiredis"
require "sidekiq"
require "sidekiq/api"

NO_REPLY = -1

Redis.silence_deprecations = true
Sidekiq.logger = Sidekiq::Logger.new($stderr, level: :error)
token = ENV.fetch("TOKEN")
sentinels = ENV.fetch("PORTS").split.map { |port| { host: "127.0.0.1", port: Integer(port), password: token } }
Sidekiq.redis = { url: "redis://main", password: token, sentinels: sentinels }

EVENTS = Thread::Queue.new
PRINTING = Mutex.new

def record(number)
  EVENTS << "#{Process.clock_gettime(Process::CLOCK_REALTIME, :millisecond)} #{Thread.current.object_id} #{number}\n"
end

def print_events
  PRINTING.synchronize do
    $stdout.write(Array.new(EVENTS.size) { EVENTS.pop }.join)
    $stdout.flush
  end
end

class NumberedJob
  include Sidekiq::Worker

  def perform(number) = record(number)
end

# Records each BRPOP that was sent and got no reply. The library retries one without an error.
module UnansweredFetches
  def write(command)
    @last_command = command.first
    super
  end

  def read
    super
  rescue Redis::BaseConnectionError
    record(NO_REPLY) if @last_command == :brpop
    raise
  end
end

def produce(jobs, bulk, backlog)
  queue = Sidekiq::Queue.new
  (0...jobs).each_slice(bulk) do |numbers|
    sleep 0.05 while queue.size >= backlog
    Sidekiq::Client.push_bulk("class" => NumberedJob, "args" => numbers.zip)
  rescue Redis::BaseError => error
    warn error.message
    sleep 0.05
    retry
  end
end

if Sidekiq.server?
  Redis::Client.prepend(UnansweredFetches)
  Thread.new do
    loop do
      sleep 0.1
      print_events
    end
  end
  at_exit { print_events }
else
  produce(*ENV.values_at("JOBS", "BULK", "BACKLOG").map { |value| Integer(value) })
end
