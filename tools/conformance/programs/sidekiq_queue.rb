require "sidekiq"

class Work
  include Sidekiq::Worker

  def perform(number)
    $stdout.syswrite("#{number}\n")
  end
end

if $PROGRAM_NAME == __FILE__ && !Sidekiq.server?
  role, port = ARGV
  ENV["REDIS_URL"] = "redis://127.0.0.1:#{port}"
  exec("sidekiq", "--require", __FILE__, "--concurrency", "2") if role == "worker"
  $stdin.each_line do |line|
    first, count = line.split.map(&:to_i)
    began = Time.now
    # Every other job passes through the schedule.
    (first...first + count).each { |number| number.even? ? Work.perform_async(number) : Work.perform_in(0.5, number) }
    $stdout.syswrite("#{Time.now - began}\n")
  end
end
