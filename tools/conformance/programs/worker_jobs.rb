# The jobs of worker_jobs.py for Sidekiq. Run as a program, it enqueues one job for each argument.
require "fileutils"
require "sidekiq"

Sidekiq.options[:poll_interval_average] = 0.3 if Sidekiq.server?

module Shop
  class Work
    include Sidekiq::Worker
    sidekiq_retry_in { |_count, error| 1 if error.message == "flaky" } # 0 would mean the default delay

    def perform(how, _padding = "")
      mark = File.join(ENV["FOLDER"], how)
      is_first = !File.exist?(mark)
      FileUtils.touch(mark)
      if how == "prints"
        ["Download: done", "done", "Step: fail"].each { |text| logger.info(text) }
        puts '[{"id": 1}]', '{"torn": '
      end
      raise how if %w[broken waiting].include?(how) || (how == "flaky" && is_first)
      sleep 3600 if how == "endless"
    end
  end
end

unless Sidekiq.server?
  ARGV.each do |how|
    case how
    when "unknown" then Sidekiq::Client.push("class" => "Shop::Unknown", "args" => [], "retry" => 0)
    when "broken" then Shop::Work.set(retry: 0).perform_async(how)
    when "scheduled" then Shop::Work.perform_in(1, how)
    else Shop::Work.perform_async(how, how == "long" ? "x" * 5000 : "")
    end
  end
end
