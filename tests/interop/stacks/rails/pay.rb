class Order < ActiveRecord::Base
end

payload = ENV.fetch("PAYLOAD").dup.force_encoding("UTF-8")

# Rails turns the query cache on for each request and each job.
Order.cache do
  [7, 7, 8].each do |id|
    Order.transaction do
      # block 3
      raise ActiveRecord::Rollback if id == 8
    end
  end
end
